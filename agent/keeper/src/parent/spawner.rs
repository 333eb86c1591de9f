//! The agent's side of its [spawner](crate::inside::spawner).

use std::{
    io,
    os::{
        fd::{AsFd as _, BorrowedFd, OwnedFd},
        unix::process::CommandExt as _,
    },
    process::Command,
    time::Duration,
};

use rustix::{
    net::{AddressFamily, RecvFlags, SocketFlags, SocketType, recv, socketpair},
    process::Pid,
};

use crate::{
    inside::spawner::SPAWNER_ARGUMENT,
    kernel::{self, send_signal},
    order::Order,
};

/// The room in which each keeper writes its own command line, for `ps`.
const COMMAND_LINE_BYTES: usize = 256;
/// Only a machine that is far beyond its limits takes this long to copy a process.
const REPLY_WITHIN: Duration = Duration::from_secs(10);

pub(crate) fn socket_pair() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(socketpair(
        AddressFamily::UNIX,
        SocketType::SEQPACKET,
        SocketFlags::CLOEXEC,
        None,
    )?)
}

pub(super) struct Spawner {
    pub id: Pid,
    socket: OwnedFd,
}

impl Spawner {
    pub fn start() -> io::Result<Self> {
        let (socket, input) = socket_pair()?;
        // This path stays valid after an upgrade has replaced the file.
        let process = Command::new("/proc/self/exe")
            .arg0("mesh")
            .args([SPAWNER_ARGUMENT, &" ".repeat(COMMAND_LINE_BYTES)])
            .env_remove("MESH_TOKEN")
            .stdin(input)
            .process_group(0)
            .spawn()?;
        let id = Pid::from_child(&process);
        Ok(Self { id, socket })
    }

    /// Starts a keeper that reads its orders from `input`, and returns its id. `socket` is the other end of `input`.
    pub fn spawn_keeper(&self, socket: BorrowedFd<'_>, input: OwnedFd) -> io::Result<Pid> {
        send_signal(self.id, libc::SIGCONT);
        Order::Spawn.send(self.socket.as_fd(), Some(input.as_fd()))?;
        drop(input);

        let mut reply = [0; 4];
        kernel::wait_for_input([Some(socket)], REPLY_WITHIN);
        match recv(socket, &mut reply, RecvFlags::DONTWAIT).map(|_| i32::from_be_bytes(reply)) {
            Ok(error @ ..0) => Err(io::Error::from_raw_os_error(-error)),
            Ok(id) => Pid::from_raw(id).ok_or_else(|| io::Error::other("the agent's spawner has died")),
            Err(_) => Err(io::Error::other("the agent's spawner does not respond")),
        }
    }
}
