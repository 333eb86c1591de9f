//! The side that the agent is compared with: the server with Litestream alone, at its default settings.
//!
//! Litestream uploads about once a second, and no response waits for that. A crash loses the writes since then.

use std::{
    fs::{self, File},
    path::Path,
    process::Command,
    thread,
    time::Duration,
};

use harness::{Running, wait_until};
use serde_json::json;

use super::{
    output_of,
    server::{DATABASE, Direct},
    set_credentials,
    site::Setup,
};
use crate::{Result, agent::PATIENCE};

/// Litestream reads YAML, which includes JSON.
const CONFIG: &str = "litestream.json";
/// Litestream looks for commits every second, and uploads what it has found every second.
const UPLOADS_WITHIN: Duration = Duration::from_secs(2);

pub(super) struct Alone {
    _litestream: Running,
    pub server: Direct,
}

impl Alone {
    /// Starts both programs, and waits until the store has the database.
    pub fn start(setup: &Setup) -> Result<Self> {
        let folder = setup.copy_original("alone")?;
        let server = setup.server.start_directly(&folder)?;

        // Without a region, Litestream may ask AWS for it.
        let replica = json!({
            "url": setup.store.url(&setup.name("alone")),
            "endpoint": format!("http://{}", setup.store.address()),
            "region": "us-east-1",
        });
        let database = folder.join(DATABASE);
        let config = json!({"dbs": [{"path": database.to_string_lossy(), "replica": replica}]});
        fs::write(folder.join(CONFIG), config.to_string())?;

        let log = File::create(folder.join("litestream.log"))?;
        let mut replicate = litestream("replicate", &folder);
        replicate.stdout(log.try_clone()?).stderr(log);
        let process = Running::start_needed("Litestream", replicate)?;

        // The list of uploaded files has a line of headings.
        wait_until(PATIENCE, "Litestream's first upload", || {
            output_of(litestream("ltx", &folder).arg(&database)).is_ok_and(|list| list.lines().count() > 1)
        })?;
        Ok(Self {
            _litestream: process,
            server,
        })
    }

    /// Gives Litestream the time for its last upload, which would otherwise slow the agent's turn.
    pub fn settle() {
        thread::sleep(UPLOADS_WITHIN);
    }
}

fn litestream(verb: &str, folder: &Path) -> Command {
    let mut command = Command::new("litestream");
    command.args([verb, "-config", CONFIG]);
    command.current_dir(folder);
    set_credentials(&mut command);
    command
}
