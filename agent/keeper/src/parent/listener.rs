//! Checks the socket on which a command's server listens.
//!
//! A socket that is not on loopback lets clients bypass the agent. A socket of another process, such as one that a
//! daemon has started for the command, outlasts the command's kill, and its process works on beside the next owner.

use std::{io, net::SocketAddr};

use rustix::process::{Pid, getpid};

use super::sockets::{self, Listener};
use crate::{Error, procfs};

const CURE_OF_ADDRESS: &str =
    "make the server listen only on 127.0.0.1, or give the agent `--allow any-listener` if a firewall guards the port";
const CURE_OF_OWNER: &str = "let the command run the server itself, on 127.0.0.1 and not through a daemon such as \
                             Docker's, or give the agent `--allow any-listener` if that server ends with the command";
/// One look can miss a process while that forks or while its sibling exits.
const LOOKS_MAX: usize = 3;

/// `processes` lists the command's processes.
pub(super) fn check(port: u16, processes: &dyn Fn() -> Vec<Pid>) -> Result<(), Error> {
    for _ in 1..LOOKS_MAX {
        if look(port, processes).is_ok() {
            return Ok(());
        }
    }
    look(port, processes)
}

pub(super) fn unchecked(port: u16, error: &io::Error) -> Error {
    Error {
        detail: format!("cannot find the socket that listens on port {port}: {error}"),
        hint: "let the agent read /proc, or give it `--allow any-listener`",
    }
}

fn look(port: u16, processes: &dyn Fn() -> Vec<Pid>) -> Result<(), Error> {
    let unchecked = |error| unchecked(port, &error);
    let address = |listener: &Listener| SocketAddr::new(listener.address, port);
    let refuse = |reason: String, hint| Error {
        detail: format!("cannot use the command's server: {reason}"),
        hint,
    };

    // The agent may listen on the same port, at another address.
    let mut listeners = sockets::listeners(port).map_err(unchecked)?;
    if listeners.len() > 1 {
        let of_agent = procfs::socket_inodes(getpid()).map_err(unchecked)?;
        listeners.retain(|listener| !of_agent.contains(&listener.inode));
    }
    if listeners.is_empty() {
        let reason = format!("no process of the command listens on port {port}");
        return Err(refuse(reason, CURE_OF_OWNER));
    }

    if let Some(listener) = find_stranger(&listeners, &processes()).map_err(unchecked)? {
        let reason = format!(
            "the process that listens on {} does not descend from the command, so the agent could not end it",
            address(listener)
        );
        return Err(refuse(reason, CURE_OF_OWNER));
    }

    let is_exposed = |listener: &&Listener| !listener.address.to_canonical().is_loopback();
    if let Some(listener) = listeners.iter().find(is_exposed) {
        let reason = format!("it listens on {}, so clients could bypass the agent", address(listener));
        return Err(refuse(reason, CURE_OF_ADDRESS));
    }
    Ok(())
}

/// Returns a socket that certainly belongs to none of the processes.
fn find_stranger<'a>(listeners: &'a [Listener], processes: &[Pid]) -> io::Result<Option<&'a Listener>> {
    let mut unclaimed = Vec::from_iter(listeners);
    for process in processes {
        match procfs::socket_inodes(*process) {
            Ok(inodes) => unclaimed.retain(|listener| !inodes.contains(&listener.inode)),
            // Another user's process may have any socket. The socket's user proves nothing, because servers change
            // their user after they have bound their port.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(None),
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH)) => {}
            Err(error) => return Err(error),
        }
        if unclaimed.is_empty() {
            break;
        }
    }
    Ok(unclaimed.pop())
}
