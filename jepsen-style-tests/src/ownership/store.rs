//! The store that the peers write to. It records every token, and never refuses one.
//!
//! It is one file, to which each peer appends whole lines. So no fault of the network or of another process delays a
//! write.

use std::{
    fs::File,
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
};

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::{Error, Result};

/// One request that a peer served under a held claim. Its times are microseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The peer's name, which its next process uses again.
    pub peer: String,
    /// The id of the peer's process. For a service, it is the number of its agent's start.
    pub process: u32,
    /// The lease that the peer asked for, in seconds.
    pub lease_s: u64,
    /// The key.
    pub key: String,
    /// The claim's fencing token: the mesh's epoch and the shard's.
    pub token: (u64, u64),
    /// The time before the peer asked its SDK for the claim, or the client sent its request to an agent.
    pub asked_us: u64,
    /// The time after it got the claim.
    pub granted_us: u64,
    /// The time at which it wrote, before it released the claim.
    pub written_us: u64,
}

/// Returns the microseconds of `CLOCK_MONOTONIC`, which all processes of a machine share.
pub fn machine_time_us() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec.unsigned_abs() * 1_000_000 + time.tv_nsec.unsigned_abs() / 1_000
}

/// The reading end of the store.
#[derive(Debug)]
pub struct Store {
    path: PathBuf,
    file: BufReader<File>,
    /// The start of a line whose end has not been read yet.
    line: String,
    /// The machine's time at which the run's clock began.
    origin_us: u64,
    writes: Vec<Write>,
}

impl Store {
    /// Creates an empty store. `now_us` is the time on the run's clock.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn create(path: &Path, now_us: u64) -> Result<Self> {
        let origin_us = machine_time_us().saturating_sub(now_us);
        let file = File::create(path).and_then(|_| File::open(path));
        let path = path.to_owned();
        match file {
            Ok(file) => Ok(Self {
                path,
                file: BufReader::new(file),
                line: String::new(),
                origin_us,
                writes: Vec::new(),
            }),
            Err(error) => Err(Error::File { path, error }),
        }
    }

    /// Returns all writes so far in the order of their arrival, with times on the run's clock.
    ///
    /// # Errors
    /// The file cannot be read, or a line is not a write.
    pub fn read(&mut self) -> Result<&[Write]> {
        loop {
            self.file.read_line(&mut self.line).map_err(|error| Error::File {
                path: self.path.clone(),
                error,
            })?;
            if !self.line.ends_with('\n') {
                return Ok(&self.writes);
            }
            let mut write: Write = serde_json::from_str(&self.line).map_err(|error| Error::Line {
                path: self.path.clone(),
                line: self.writes.len() + 1,
                error,
            })?;
            for time in [&mut write.asked_us, &mut write.granted_us, &mut write.written_us] {
                *time = time.saturating_sub(self.origin_us);
            }
            self.writes.push(write);
            self.line.clear();
        }
    }
}
