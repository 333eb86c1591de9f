//! Runs today's programs in a release's folder whose files name fixed addresses.

use std::{
    fs,
    net::TcpListener,
    path::{Path, PathBuf},
    process::Command,
};

use harness::{Output, Programs, Running, SOON, wait_for, wait_until};
use tempfile::TempDir;

use crate::release::{Release, signed};

/// An unpacked archive, with an administrator's token.
pub struct Folder {
    programs: Programs,
    home: TempDir,
    _turn: TcpListener,
}

impl Folder {
    /// Unpacks an archive, and holds the address `turn`, so that the archive's tests on one machine take turns.
    pub fn open(release: Release, archive: &str, turn: &str) -> Self {
        let turn = wait_for(8 * SOON, "the fixed addresses", || TcpListener::bind(turn).ok()).unwrap();
        let home = release.folder(&[archive]);
        fs::write(
            home.path().join("admin.jwt"),
            signed(home.path(), "alice", "mesh.admin"),
        )
        .unwrap();
        Self {
            programs: Programs::find().unwrap(),
            home,
            _turn: turn,
        }
    }

    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.home.path().canonicalize().unwrap().join(name)
    }

    /// Starts `meshkit-node`.
    pub fn spawn(&self, line: &str) -> Running {
        Running::start(self.command("meshkit-node", line)).unwrap()
    }

    /// Returns a command that runs in the folder, and adds to its log.
    pub fn command(&self, program: &str, line: &str) -> Command {
        let mut command = self.programs.command(program);
        let log = fs::File::options().create(true).append(true).open(self.path("all.log"));
        command
            .args(line.split(' '))
            .current_dir(&self.home)
            .stderr(log.unwrap());
        command
    }

    /// Returns what all started programs have logged.
    pub fn log(&self) -> String {
        fs::read_to_string(self.path("all.log")).unwrap()
    }

    /// Runs `mesh`, with the folder as its home.
    pub fn run(&self, line: &str) -> Output {
        let (context, home) = (self.path("context.toml"), self.home.path());
        let environment = [("MESH_CONTEXT", context.as_os_str()), ("HOME", home.as_os_str())];
        self.programs.run("mesh", line.split(' '), &environment, home)
    }

    /// Runs `mesh` until it succeeds.
    pub fn succeeds(&self, line: &str) {
        let mut last: Option<Output> = None;
        let waited = wait_until(2 * SOON, line, || last.insert(self.run(line)).success());
        assert!(waited.is_ok(), "{last:?}\n{}", self.log());
    }
}
