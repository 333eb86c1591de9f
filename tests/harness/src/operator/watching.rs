//! Runs `mesh watch`, and lists with `--watch`, in the background.

use std::{
    fs::{self, File},
    path::PathBuf,
    process::Stdio,
};

use rustix::process::Signal;
use serde_json::Value;

use crate::{Mesh, Running, SOON, api::records::unique, wait_for, wait_until};

/// A `mesh` command that runs until it is interrupted.
pub struct Watching {
    running: Running,
    seen: PathBuf,
    said: PathBuf,
}

impl Watching {
    pub fn start(mesh: &Mesh, arguments: &[&str]) -> Self {
        let (seen, said) = (mesh.scratch().join(unique("seen")), mesh.scratch().join(unique("said")));
        let mut command = mesh.programs().command("mesh");
        command.args(arguments);
        command.env("MESH_CONTEXT", mesh.context("admin")).stdin(Stdio::null());
        command
            .stdout(File::create(&seen).unwrap())
            .stderr(File::create(&said).unwrap());
        Self {
            running: Running::start_needed(&format!("`mesh {}`", arguments.join(" ")), command).unwrap(),
            seen,
            said,
        }
    }

    pub fn shown(&self) -> String {
        fs::read_to_string(&self.seen).unwrap()
    }

    /// Waits until the output contains `text` and ends with a whole line. Returns the output.
    pub fn wait_for_text(&self, text: &str) -> String {
        let found = wait_for(SOON, text, || {
            let shown = self.shown();
            (shown.contains(text) && shown.ends_with('\n')).then_some(shown)
        });
        found.unwrap_or_else(|error| panic!("{error}: {}{:?}", self.shown(), fs::read_to_string(&self.said)))
    }

    /// Returns the complete JSON documents printed so far.
    pub fn documents(&self) -> Vec<Value> {
        let shown = self.shown();
        let whole = shown.rfind('\n').map_or("", |end| &shown[..end]);
        whole.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Waits until the output reaches a revision.
    pub fn reaches(&self, revision: u64) {
        wait_until(SOON, "the watch to reach the revision", || {
            self.documents()
                .iter()
                .any(|document| document["revision"].as_u64() >= Some(revision))
        })
        .unwrap();
    }

    /// Interrupts the command, which must exit with 130 and print how to resume. Returns the token.
    pub fn interrupt(&mut self) -> String {
        self.running.signal(Signal::INT).unwrap();
        assert_eq!(self.running.wait(SOON).unwrap().code(), Some(130));
        let said = fs::read_to_string(&self.said).unwrap();
        let (_, token) = said.split_once("--resume ").expect(&said);
        // In JSON output, the token is inside a string.
        token.split(['"', ' ', '\n']).next().unwrap().to_owned()
    }
}
