//! The memory of the Litestream that an agent runs for one awake key.

use std::{fs, path::PathBuf};

use harness::wait_for;

use super::{Rows, server::WRITE, site::Site};
use crate::{
    Result,
    agent::{
        Agent, PATIENCE,
        http::Connection,
        memory::{mebibytes, private_bytes, proportional_bytes},
    },
};

/// Call this while no other Litestream runs. The PSS then includes the program's file, which further keys would share.
pub(super) fn measure(site: &Site, agent: &Agent, moment: &str, rows: &mut Rows) -> Result<()> {
    let folders = site.local_folders()?;
    let mut connection = Connection::open(agent.port)?;

    // A key has no Litestream between the end of one copy and the write that begins the next.
    let measured = wait_for(PATIENCE, "the key's Litestream", || {
        connection.post(WRITE).ok()?;
        let pid = find_litestream(&folders)?;
        let pss_mib = mebibytes(proportional_bytes(pid).ok()?);
        let private_mib = mebibytes(private_bytes(&[pid]).ok()?);
        Some(format!("{pss_mib:.1} MiB, {private_mib:.1} MiB"))
    })?;

    rows.note(
        &format!("memory of the key's Litestream {moment}: PSS, private"),
        &measured,
    );
    Ok(())
}

/// Returns a Litestream that works inside one of these folders.
fn find_litestream(folders: &[PathBuf]) -> Option<u32> {
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let mut pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.find(|&pid| is_litestream_in(pid, folders))
}

fn is_litestream_in(pid: u32, folders: &[PathBuf]) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "litestream\n")
        && fs::read_link(format!("/proc/{pid}/cwd"))
            .is_ok_and(|place| folders.iter().any(|folder| place.starts_with(folder)))
}
