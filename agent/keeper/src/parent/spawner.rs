//! The agent's side of its [spawner](crate::inside::spawner).

use std::{
    io,
    os::{
        fd::{AsFd as _, BorrowedFd, OwnedFd},
        unix::process::CommandExt as _,
    },
    process::Command,
};

use rustix::{
    net::{AddressFamily, SocketFlags, SocketType, socketpair},
    process::Pid,
};

use crate::{inside::spawner::SPAWNER_ARGUMENT, kernel::send_signal, order::Order};

/// The room in which each keeper writes its own command line, for `ps`.
const COMMAND_LINE_BYTES: usize = 256;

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

    /// Asks for a keeper that reads its orders from `input`. The reply arrives at the other end of `input`.
    pub fn ask_for_keeper(&self, input: BorrowedFd<'_>) -> io::Result<()> {
        send_signal(self.id, libc::SIGCONT);
        Order::Spawn.send(self.socket.as_fd(), Some(input))
    }
}
