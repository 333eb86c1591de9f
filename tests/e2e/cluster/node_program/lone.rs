//! A single node that a test configures and starts by hand.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Stdio},
    time::Duration,
};

use harness::{Output, Programs, Running, wait_until};

pub const PATIENCE: Duration = Duration::from_secs(60);

#[track_caller]
pub fn assert_mentions(message: &str, parts: &[&str]) {
    for part in parts {
        assert!(message.contains(part), "{part}: {message}");
    }
}

/// A directory with a CA, a node's certificate, a signing key and a configuration.
pub struct Lone {
    pub programs: Programs,
    pub directory: tempfile::TempDir,
}

impl Lone {
    pub fn new() -> Self {
        let lone = Self {
            programs: Programs::find().unwrap(),
            directory: tempfile::tempdir().unwrap(),
        };
        let (ca, ca_key) = (lone.path("ca.crt"), lone.path("ca.key"));
        lone.run(&["certs", "ca", "--mesh", "m", "--out", &lone.path("ca")], 0);
        let out = lone.path("node");
        let identity = ["--mesh", "m", "--cluster", "c", "--node", "1", "--host", "127.0.0.1"];
        let mut arguments = vec!["certs", "node", "--ca", &ca, "--ca-key", &ca_key, "--out", &out];
        arguments.extend(identity);
        lone.run(&arguments, 0);
        lone.run(&["certs", "jwt-key", "--out", &lone.path("jwt")], 0);
        lone.configure("");
        lone
    }

    pub fn path(&self, name: &str) -> String {
        self.directory.path().join(name).to_string_lossy().into_owned()
    }

    pub fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    pub fn configure(&self, extra: &str) {
        let text = format!(
            "[node]\nid = 1\ndata_dir = \"data\"\n[mesh]\nid = \"m\"\ncluster = \"c\"\n\
             [[mesh.members]]\nid = 1\nraft = \"127.0.0.1:1\"\napi = \"127.0.0.1:2\"\n\
             [api]\nlisten = \"127.0.0.1:0\"\n[raft]\nlisten = \"127.0.0.1:0\"\n\
             [tls]\nca_file = \"ca.crt\"\ncert_file = \"node.crt\"\nkey_file = \"node.key\"\n\
             [auth]\nkey_files = [\"jwt.pub\"]\n{extra}"
        );
        fs::write(self.path("node.toml"), text).unwrap();
    }

    pub fn run(&self, arguments: &[&str], code: i32) -> Output {
        self.programs.node(arguments).expect_code(code).unwrap()
    }

    /// Runs a command line in the directory, which is also the home directory.
    pub fn run_line(&self, line: &str, code: i32) -> Output {
        let home = self.directory.path();
        let output = self
            .programs
            .run("meshkit-node", line.split(' '), &[("HOME", home.as_os_str())], home);
        output.expect_code(code).unwrap()
    }

    /// Runs `--check-config`, and returns its standard error.
    pub fn check(&self, code: i32) -> String {
        self.run_line("--check-config --config node.toml", code).stderr
    }

    pub fn command(&self, line: &str) -> Command {
        let mut command = self.programs.command("meshkit-node");
        command.args(line.split(' ')).current_dir(self.directory.path());
        command.env("HOME", self.directory.path()).stdin(Stdio::null());
        command
    }

    /// Starts a command line with its standard error in the file `log`.
    pub fn start(&self, line: &str) -> Running {
        let mut command = self.command(line);
        command
            .stdout(Stdio::null())
            .stderr(fs::File::create(self.path("log")).unwrap());
        Running::start(command).unwrap()
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    pub fn replace(&self, name: &str, from: &str, to: &str) {
        let text = self.read(name);
        assert!(text.contains(from), "{from}: {text}");
        fs::write(self.path(name), text.replace(from, to)).unwrap();
    }

    pub fn configure_witness(&self) {
        self.run_line(
            "certs witness --ca ca.crt --ca-key ca.key --mesh m --host [::1] --out witness",
            0,
        );
        let text = "[witness]\nmesh = 'm'\nlisten = '127.0.0.1:0'\ndata_dir = '~/votes'\n\
                    [tls]\nca_file = '~/ca.crt'\ncert_file = 'witness.crt'\nkey_file = 'witness.key'\n";
        fs::write(self.path("witness.toml"), text).unwrap();
    }

    pub fn wait_for_log(&self, text: &str) {
        wait_until(PATIENCE, text, || self.read("log").contains(text))
            .unwrap_or_else(|error| panic!("{error}\n{}", self.read("log")));
    }

    /// Runs the node until its log contains `text`, then kills it.
    pub fn boot_until(&self, text: &str) {
        let _node = self.start("--config node.toml");
        self.wait_for_log(text);
    }

    /// Runs a node that is expected to refuse to start.
    pub fn refuses(&self, code: i32, told: &[&str]) {
        let output = self.run(&["--config", &self.path("node.toml")], code);
        for told in told {
            assert!(output.stderr.contains(told), "{told}: {}", output.stderr);
        }
    }
}
