//! An operator's machine and the hosts that it reaches, all on this machine.

use std::{
    fs,
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use harness::{Output, Programs, Running, SOON, free_addresses, root, wait_until};

pub const HOSTS: [&str; 3] = ["127.0.0.11", "127.0.0.12", "127.0.0.13"];

/// The operator's folder, and the machines that the stand-ins of `setup/machines.sh` keep.
pub struct Site {
    programs: Programs,
    pub work: tempfile::TempDir,
    pub machines: tempfile::TempDir,
    /// The id of the hosts' user `meshkit`. Without one, everything runs as the test's own user.
    service_user: Option<u32>,
}

impl Site {
    pub fn new() -> Self {
        Self {
            programs: Programs::find().unwrap(),
            work: tempfile::tempdir().unwrap(),
            machines: tempfile::tempdir().unwrap(),
            service_user: None,
        }
    }

    /// Returns a site whose units run as an unprivileged user. The test must run as root.
    pub fn with_service_user(user: u32) -> Self {
        let site = Self::new();
        fs::set_permissions(site.machines.path(), fs::Permissions::from_mode(0o755)).unwrap();

        // That user may be unable to reach the checkout.
        let folder = site.machines.path().join("bin");
        fs::create_dir(&folder).unwrap();
        for name in ["mesh", "meshkit-node"] {
            let program = site.programs.path(name).canonicalize().unwrap();
            if fs::hard_link(&program, folder.join(name)).is_err() {
                fs::copy(program, folder.join(name)).unwrap();
            }
        }
        Self {
            programs: Programs::in_directory(&folder),
            service_user: Some(user),
            ..site
        }
    }

    /// Returns a path on a host, such as `etc/meshkit`.
    pub fn on_host(&self, host: &str, path: &str) -> PathBuf {
        self.machines.path().join(host).join(path)
    }

    /// Runs the command of the host's node or witness, which `systemctl` has noted.
    pub fn start(&self, host: &str) -> Running {
        let started = fs::read_to_string(self.on_host(host, "started")).unwrap();
        let words: Vec<_> = started.split_whitespace().collect();
        let mut command = self.programs.with_clean_env(Command::new(words[0]));
        command.args(&words[1..]).stdin(Stdio::null());
        command.env("MESHKIT_RETENTION__AUDIT_CHECKPOINT_INTERVAL_MS", "500");
        command.env("MESHKIT_STORAGE__BALLAST_BYTES", "4194304");
        command.stderr(fs::File::create(self.on_host(host, "log")).unwrap());
        if let Some(user) = self.service_user {
            command.uid(user).gid(user);
        }
        Running::start(command).unwrap()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.work.path().join(name)
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Runs each line with the stand-ins, until one fails.
    pub fn sh(&self, script: &str) -> Output {
        let lines: Vec<_> = script.lines().map(|line| format!("{line} || exit")).collect();
        let programs = self.programs.path("");
        let done = Command::new("timeout")
            .args(["120", "sh", "-c", &format!(". \"$STAND_INS\"\n{}", lines.join("\n"))])
            .env_clear()
            .env("PATH", format!("{}:/usr/bin:/bin", programs.display()))
            .env("STAND_INS", root().join("tests/e2e/cluster/setup/machines.sh"))
            .env("MACHINES", self.machines.path())
            .envs(self.service_user.map(|user| ("SERVICE_USER", user.to_string())))
            .stdin(Stdio::null())
            .current_dir(self.work.path())
            .output()
            .unwrap();
        Output {
            command: script.to_owned(),
            stdout: String::from_utf8_lossy(&done.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&done.stderr).into_owned(),
            code: done.status.code(),
        }
    }

    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        self.sh(script).ok().unwrap().stdout
    }

    #[track_caller]
    pub fn assert_refused(&self, script: &str, parts: &[&str]) {
        let refusal = self.sh(script).expect_code(2).unwrap().stderr;
        assert!(parts.iter().all(|part| refusal.contains(part)), "{script}: {refusal}");
    }

    /// Types the steps that `setup` printed. Returns the nodes, once `mesh status` shows all as voters.
    pub fn follow(&self, printed: &str) -> Vec<Running> {
        self.follow_on(&HOSTS, printed, "3 of 3")
    }

    /// Returns the hosts' processes, once the last steps print `expected`.
    pub fn follow_on(&self, hosts: &[&str], printed: &str, expected: &str) -> Vec<Running> {
        let steps: Vec<_> = printed.lines().filter_map(|line| line.strip_prefix("     ")).collect();
        let (install, check) = steps.split_at(1 + hosts.len());
        self.run(&install.join("\n"));
        for host in hosts {
            assert_eq!(
                names_in(&self.on_host(host, "home")),
                [""; 0],
                "the copy of the key stays"
            );
        }

        let nodes = hosts.iter().map(|host| self.start(host)).collect();
        let status = || self.sh(&check.join("\n"));
        wait_until(SOON, expected, || status().stdout.contains(expected))
            .unwrap_or_else(|error| panic!("{error}\n{:?}\n{}", status(), self.run("cat \"$MACHINES\"/*/log")));
        nodes
    }
}

/// Returns the flags for two free ports.
pub fn free_ports() -> String {
    let [api, raft] = free_addresses()
        .unwrap()
        .map(|address| address.replace("127.0.0.1:", ""));
    format!("--api-port {api} --raft-port {raft}")
}

pub fn names_in(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap();
    let mut names: Vec<_> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}
