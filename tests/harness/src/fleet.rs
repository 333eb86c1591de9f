//! Drives `meshkit-fleet`, which simulates peers and checks their ownership.

use std::{
    fs::{self, File},
    path::Path,
    time::Duration,
};

use serde_json::Value;

use crate::{Mesh, SOON, Scripted};

/// Time limit for a fleet of a few hundred peers to serve, on a busy machine.
const READY_WITHIN: Duration = Duration::from_secs(120);

/// A running `meshkit-fleet`.
pub struct Fleet(Scripted);

impl Fleet {
    /// Starts the peers with `more` flags, and waits until they serve all shards.
    pub fn start(mesh: &Mesh, peers: u32, shards: u32, more: &[&str]) -> Self {
        Self::start_with(mesh, &mesh.info().context, peers, shards, more)
    }

    /// Like [`Fleet::start`], with another administrator's context.
    pub fn start_with(mesh: &Mesh, context: &Path, peers: u32, shards: u32, more: &[&str]) -> Self {
        let log = mesh.scratch().join("fleet.log");
        let mut command = mesh.programs().command("meshkit-fleet");
        command
            .args("--orders --unserved-max 60s --ready-within 110s --log warn".split(' '))
            .args(["--mesh", &mesh.info().mesh])
            .args(["--peers", &peers.to_string(), "--shards", &shards.to_string()])
            .arg("--context")
            .arg(context)
            .arg("--jwt-key")
            .arg(mesh.info().ca.with_file_name("jwt.key"))
            .args(["--die-with-parent", &std::process::id().to_string()])
            .args(more)
            .stderr(File::create(&log).unwrap());
        let process = Scripted::start_needed("meshkit-fleet", command).unwrap();
        if let Err(error) = process.receive(READY_WITHIN) {
            let log = fs::read_to_string(log).unwrap_or_default();
            panic!("the fleet did not become ready: {error}\n{log}\n{}", mesh.logs());
        }
        Self(process)
    }

    /// Sends an order, and returns the reply, which may be a refusal.
    pub fn ask(&mut self, order: &str, within: Duration) -> Value {
        let line = self.0.ask(order, within);
        let line = line.unwrap_or_else(|error| panic!("`{order}`: {error}"));
        serde_json::from_str(&line).unwrap_or_else(|error| panic!("`{order}`: {error} in {line}"))
    }

    /// Sends an order that must succeed, and returns the reply.
    pub fn order(&mut self, order: &str, within: Duration) -> Value {
        let reply = self.ask(order, within);
        assert_eq!(reply["ok"], true, "`{order}`: {reply}");
        reply
    }

    /// Waits until every shard is served.
    pub fn served(&mut self, seconds: u64) -> Value {
        self.order(&format!("served {seconds}"), Duration::from_secs(seconds + 10))
    }

    /// Returns the number of shards that a peer serves.
    pub fn serves(&mut self, peer: &str) -> usize {
        let who = self.order("who", SOON);
        who["who"]
            .as_object()
            .unwrap()
            .values()
            .filter(|owner| *owner == peer)
            .count()
    }

    /// Ends the fleet. Returns its report, and true if there was no violation.
    pub fn end(mut self) -> (Value, bool) {
        let report = self.ask("end", SOON);
        (report, self.0.running.wait(SOON).unwrap().success())
    }

    /// Ends the fleet, which must have seen no violation. Returns its report.
    pub fn ends_well(self) -> Value {
        let (report, held) = self.end();
        eprintln!("{report}");
        assert!(held, "{report:#}");
        assert_eq!(report["violations"], 0, "{report:#}");
        report
    }
}
