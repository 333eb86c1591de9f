//! `meshkit-node` by itself: configuration, data directory, exit codes.

mod keys;
mod process;
mod saved_files;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use harness::{Output, Programs, Running, wait_until};

const PATIENCE: Duration = Duration::from_secs(60);

#[track_caller]
fn assert_mentions(message: &str, parts: &[&str]) {
    for part in parts {
        assert!(message.contains(part), "{part}: {message}");
    }
}

/// A directory with a CA, a node's certificate, a signing key and a configuration.
struct Lone {
    programs: Programs,
    directory: tempfile::TempDir,
}

impl Lone {
    fn new() -> Self {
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

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).to_string_lossy().into_owned()
    }

    fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    fn configure(&self, extra: &str) {
        let text = format!(
            "[node]\nid = 1\ndata_dir = \"data\"\n[mesh]\nid = \"m\"\ncluster = \"c\"\n\
             [[mesh.members]]\nid = 1\nraft = \"127.0.0.1:1\"\napi = \"127.0.0.1:2\"\n\
             [api]\nlisten = \"127.0.0.1:0\"\n[raft]\nlisten = \"127.0.0.1:0\"\n\
             [tls]\nca_file = \"ca.crt\"\ncert_file = \"node.crt\"\nkey_file = \"node.key\"\n\
             [auth]\nkey_files = [\"jwt.pub\"]\n{extra}"
        );
        fs::write(self.path("node.toml"), text).unwrap();
    }

    fn run(&self, arguments: &[&str], code: i32) -> Output {
        self.programs.node(arguments).expect_code(code).unwrap()
    }

    /// Runs a command line in the directory, which is also the home directory.
    fn run_line(&self, line: &str, code: i32) -> Output {
        let home = self.directory.path();
        let output = self
            .programs
            .run("meshkit-node", line.split(' '), &[("HOME", home.as_os_str())], home);
        output.expect_code(code).unwrap()
    }

    /// Runs `--check-config`, and returns its standard error.
    fn check(&self, code: i32) -> String {
        self.run_line("--check-config --config node.toml", code).stderr
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.programs.command("meshkit-node");
        command.args(line.split(' ')).current_dir(self.directory.path());
        command.env("HOME", self.directory.path()).stdin(Stdio::null());
        command
    }

    /// Starts a command line with its standard error in the file `log`.
    fn start(&self, line: &str) -> Running {
        let mut command = self.command(line);
        command
            .stdout(Stdio::null())
            .stderr(fs::File::create(self.path("log")).unwrap());
        Running::start(command).unwrap()
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn replace(&self, name: &str, from: &str, to: &str) {
        let text = self.read(name);
        assert!(text.contains(from), "{from}: {text}");
        fs::write(self.path(name), text.replace(from, to)).unwrap();
    }

    fn configure_witness(&self) {
        self.run_line(
            "certs witness --ca ca.crt --ca-key ca.key --mesh m --host [::1] --out witness",
            0,
        );
        let text = "[witness]\nmesh = 'm'\nlisten = '127.0.0.1:0'\ndata_dir = '~/votes'\n\
                    [tls]\nca_file = '~/ca.crt'\ncert_file = 'witness.crt'\nkey_file = 'witness.key'\n";
        fs::write(self.path("witness.toml"), text).unwrap();
    }

    fn wait_for_log(&self, text: &str) {
        wait_until(PATIENCE, text, || self.read("log").contains(text))
            .unwrap_or_else(|error| panic!("{error}\n{}", self.read("log")));
    }

    /// Runs the node until its log contains `text`, then kills it.
    fn boot_until(&self, text: &str) {
        let _node = self.start("--config node.toml");
        self.wait_for_log(text);
    }

    /// Runs a node that is expected to refuse to start.
    fn refuses(&self, code: i32, told: &[&str]) {
        let output = self.run(&["--config", &self.path("node.toml")], code);
        for told in told {
            assert!(output.stderr.contains(told), "{told}: {}", output.stderr);
        }
    }
}

#[test]
fn the_printed_defaults_can_be_used() {
    let lone = Lone::new();
    let defaults = lone.run(&["config", "print-default"], 0).stdout;
    fs::write(lone.path("defaults.toml"), &defaults).unwrap();
    // The file is valid, but the files that it names do not exist here.
    let refused = lone.run(&["--check-config", "--config", &lone.path("defaults.toml")], 2);
    assert!(!refused.stderr.contains("unknown"), "{}", refused.stderr);
    lone.run(&["--check-config", "--config", &lone.path("node.toml")], 0);
}

#[test]
fn configuration_errors_show_their_position() {
    let lone = Lone::new();
    lone.configure("[raft2]\n");
    lone.refuses(2, &["unknown section `[raft2]`", "did you mean `[raft]`", "node.toml:"]);
    lone.configure("[limits]\nbody_bytes_maximum = 1\n");
    lone.refuses(2, &["body_bytes_max", "^"]);
    fs::copy(lone.path("ca.crt"), lone.path("node.crt")).unwrap();
    lone.configure("");
    lone.refuses(2, &["node.crt"]);
    lone.run(&[], 2);
    lone.run(&["--no-such-flag"], 2);
}

#[test]
fn empty_node_waits_and_logs_the_next_step() {
    let lone = Lone::new();
    lone.boot_until("meshkit-node init --config FILE");
    // After it has waited to be added, the node can no longer initialize a mesh.
    let refused = lone.run(&["init", "--config", &lone.path("node.toml")], 3);
    assert!(refused.stderr.contains("already"), "{}", refused.stderr);
}

#[test]
fn initialized_node_creates_its_mesh_and_reopens_it() {
    let lone = Lone::new();
    lone.run(&["init", "--config", &lone.path("node.toml")], 0);
    lone.boot_until("the mesh is initialized");
    lone.boot_until("the node runs");
    lone.run(&["init", "--config", &lone.path("node.toml")], 3);
}

#[test]
fn damage_is_found_and_named() {
    let lone = Lone::new();
    lone.run(&["init", "--config", &lone.path("node.toml")], 0);
    lone.boot_until("the mesh is initialized");

    let marker = lone.data().join("IDENTITY");
    let good = fs::read(&marker).unwrap();
    fs::write(&marker, &good[..good.len() - 9]).unwrap();
    lone.refuses(4, &["IDENTITY"]);
    let mut flipped = good.clone();
    flipped[30] ^= 4;
    fs::write(&marker, &flipped).unwrap();
    lone.refuses(4, &["IDENTITY", "checksum"]);
    fs::remove_file(&marker).unwrap();
    lone.refuses(4, &["IDENTITY", "missing"]);
    fs::write(&marker, &good).unwrap();

    let file = newest(&lone.data().join("log"), "MANIFEST");
    let manifest = fs::read(&file).unwrap();
    let mut flipped = manifest.clone();
    flipped[manifest.len() / 2] ^= 4;
    fs::write(&file, &flipped).unwrap();
    lone.refuses(4, &["log"]);
    fs::write(&file, &manifest).unwrap();
    lone.boot_until("the node runs");
}

#[test]
fn directory_of_another_cluster_is_refused() {
    let lone = Lone::new();
    lone.run(&["init", "--config", &lone.path("node.toml")], 0);
    let text = fs::read_to_string(lone.path("node.toml"))
        .unwrap()
        .replace("cluster = \"c\"", "cluster = \"d\"");
    fs::write(lone.path("node.toml"), text).unwrap();
    let (ca, ca_key, out) = (lone.path("ca.crt"), lone.path("ca.key"), lone.path("node"));
    let identity = [
        "--mesh",
        "m",
        "--cluster",
        "d",
        "--node",
        "1",
        "--host",
        "127.0.0.1",
        "--force",
    ];
    let mut arguments = vec!["certs", "node", "--ca", &ca, "--ca-key", &ca_key, "--out", &out];
    arguments.extend(identity);
    lone.run(&arguments, 0);
    lone.refuses(3, &["belongs to cluster c"]);
}

fn newest(directory: &Path, prefix: &str) -> PathBuf {
    let files = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let mut found: Vec<_> = files
        .filter(|path| path.file_name().unwrap().to_string_lossy().starts_with(prefix))
        .collect();
    found.sort();
    found
        .pop()
        .unwrap_or_else(|| panic!("no {prefix} in {}", directory.display()))
}
