//! Data-plane peers that serve shards during a measurement, simulated by `meshkit-fleet`.

use std::process::Stdio;

use harness::{Regions, Running, wait_for};
use serde_json::Value;

use super::WAIT_TIMEOUT;
use crate::{Error, Result};

pub struct Fleet {
    process: Running,
    /// The fleet's report when all shards were first served.
    ready: Value,
}

impl Fleet {
    /// Starts 10 peers that know only region 0, and waits until they serve 100 shards.
    pub fn start(regions: &Regions) -> Result<Self> {
        let (mesh, info) = (regions.region(0), regions.region(0).info());
        let ready_file = mesh.scratch().join("fleet.json");
        let mut command = mesh.programs().command("meshkit-fleet");
        command
            .args(["--orders", "--peers", "10", "--shards", "100", "--mesh", &info.mesh])
            .arg("--context")
            .arg(regions.context(0, "admin")?)
            .arg("--jwt-key")
            .arg(info.ca.with_file_name("jwt.key"))
            .arg("--ready-file")
            .arg(&ready_file)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let process = Running::start(command)?;
        let read = || serde_json::from_slice(&std::fs::read(&ready_file).ok()?).ok();
        let ready = wait_for(WAIT_TIMEOUT, "every shard to be served", read)?;
        Ok(Self { process, ready })
    }

    /// Ends the fleet. Returns the number of shard restarts, and the longest time that a shard was unserved, in ms.
    pub fn stop(mut self) -> Result<(u64, u64)> {
        // The fleet exits when its stdin closes.
        let (_, output) = self.process.pipes()?;
        self.process.wait(WAIT_TIMEOUT)?;
        let reports = serde_json::Deserializer::from_reader(output).into_iter::<Value>();
        let report = reports.map_while(std::result::Result::ok).last().unwrap_or_default();
        let figures = || {
            let restarts = report["starts"].as_u64()?.checked_sub(self.ready["starts"].as_u64()?)?;
            Some((restarts, report["unserved_longest_ms"].as_u64()?))
        };
        figures().ok_or_else(|| Error::Invalid(format!("cannot read the fleet's report: {report}")))
    }
}
