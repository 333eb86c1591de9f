//! The messages to the agent on a keeper's socket. All run the same program file, so the format is private.

use std::{io, os::fd::BorrowedFd};

use rustix::{
    io::Errno,
    net::{RecvFlags, SendFlags, recv, send},
};
use serde::{Deserialize, Serialize};

/// A [`Summary`] has at most this many of the command's last lines.
pub(crate) const LAST_LINES_MAX: usize = 5;
/// Each of the last lines is cut after this many characters.
pub(crate) const LAST_LINE_CHARACTERS_MAX: usize = 200;
/// A character has at most 4 bytes, also in JSON, because the last lines have no control characters.
const BYTES_MAX: usize = 256 + LAST_LINES_MAX * LAST_LINE_CHARACTERS_MAX * 4;

/// Two processes send reports, so they can arrive in any order.
#[derive(Serialize, Deserialize)]
pub(crate) enum Report {
    /// From the spawner: the keeper has this process id. It becomes the agent's child only after this report.
    Started(i32),
    /// From the spawner: no keeper exists, because of the system's error with this number.
    Unstarted(i32),
    /// From the keeper, just before it exits.
    Ended(Summary),
}

/// The facts about a command that has ended, other than its exit code.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// True if the keeper's deadline was over when the command ended.
    pub has_passed_deadline: bool,
    pub last_lines: Vec<String>,
    /// The lines of labelled output that the agent's streams have not taken.
    pub lost_lines: usize,
}

impl Report {
    /// Sends the report without waiting. That fails only if the agent has gone, and then no process needs it.
    pub fn send(&self, socket: BorrowedFd<'_>) {
        if let Ok(bytes) = serde_json::to_vec(self) {
            send(socket, &bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL).ok();
        }
    }

    /// Reads a report without waiting. Returns `None` if there is none yet, and fails if none can follow.
    pub fn receive(socket: BorrowedFd<'_>) -> io::Result<Option<Self>> {
        let mut bytes = [0; BYTES_MAX];
        loop {
            match recv(socket, &mut bytes, RecvFlags::DONTWAIT) {
                Ok((length, _)) => return Ok(Some(serde_json::from_slice(&bytes[..length])?)),
                Err(Errno::AGAIN) => return Ok(None),
                // The keeper has left an order unread. The kernel says so once, ahead of the keeper's reports.
                Err(Errno::CONNRESET) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}
