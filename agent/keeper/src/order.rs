//! The messages from the agent to its spawner and its keepers. All run the same program file, so the format is private.

use std::{
    fs::File,
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::{
        fd::{AsFd as _, BorrowedFd, OwnedFd},
        unix::fs::FileExt as _,
    },
    path::PathBuf,
    process::Command,
};

use rustix::{
    fs::{MemfdFlags, memfd_create},
    net::{
        RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
        recvmsg, sendmsg,
    },
    time::{ClockId, clock_gettime},
};
use serde::{Deserialize, Serialize};

use crate::inheritance::Inheritance;

#[derive(Clone, Copy)]
pub(crate) enum Order {
    /// To the spawner: start a keeper for the socket that comes with this order.
    Spawn,
    /// Read the [`Program`] from the file that comes with this order. It is a keeper's first order.
    Program,
    /// Start the command with this state.
    Inherit(Inheritance),
    /// Kill the command at this [`boot_time_ms`]. The first such order starts it.
    RunUntil(u64),
    /// Begin a graceful stop, in which a server has `grace_ms` to exit after its signal.
    Terminate { signal: i32, grace_ms: u64 },
    /// Pass this signal on.
    Forward(i32),
    /// Keep the file that comes with this order as a share in the exit proof.
    Hold { mark: Option<u64> },
}

impl Order {
    /// Sends the order without waiting.
    pub fn send(self, socket: BorrowedFd<'_>, file: Option<BorrowedFd<'_>>) -> io::Result<()> {
        let (kind, first, second) = match self {
            Self::Spawn => (b'S', 0, 0),
            Self::Program => (b'P', 0, 0),
            Self::Inherit(state) => (b'I', state.open_files, state.ignored_signals),
            Self::RunUntil(time_ms) => (b'R', time_ms, 0),
            Self::Terminate { signal, grace_ms } => (b'T', signal.unsigned_abs().into(), grace_ms),
            Self::Forward(signal) => (b'F', signal.unsigned_abs().into(), 0),
            Self::Hold { mark } => (b'H', mark.unwrap_or(0), 0),
        };
        let bytes = [&[kind][..], &first.to_be_bytes(), &second.to_be_bytes()].concat();

        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut files = SendAncillaryBuffer::new(&mut space);
        if file.is_some() {
            files.push(SendAncillaryMessage::ScmRights(file.as_slice()));
        }

        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        Ok(sendmsg(socket, &[IoSlice::new(&bytes)], &mut files, flags).map(drop)?)
    }

    /// Reads an order without waiting.
    pub fn receive(socket: BorrowedFd<'_>) -> io::Result<(Self, Option<OwnedFd>)> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut files = RecvAncillaryBuffer::new(&mut space);
        let mut kind = [0];
        let mut first = [0; 8];
        let mut second = [0; 8];
        let mut parts = [&mut kind[..], &mut first, &mut second].map(IoSliceMut::new);
        recvmsg(
            socket,
            &mut parts,
            &mut files,
            RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC,
        )?;
        let file = files.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next(),
            _ => None,
        });

        let order = match (kind[0], u64::from_be_bytes(first), u64::from_be_bytes(second)) {
            (b'S', ..) => Self::Spawn,
            (b'P', ..) => Self::Program,
            (b'I', open_files, ignored_signals) => Self::Inherit(Inheritance {
                open_files,
                ignored_signals,
            }),
            (b'R', time_ms, _) => Self::RunUntil(time_ms),
            (b'T', signal, grace_ms) => Self::Terminate {
                signal: signal.try_into().map_err(io::Error::other)?,
                grace_ms,
            },
            (b'F', signal, _) => Self::Forward(signal.try_into().map_err(io::Error::other)?),
            (b'H', mark, _) => Self::Hold {
                mark: (mark > 0).then_some(mark),
            },
            _ => return Err(io::ErrorKind::UnexpectedEof.into()),
        };
        Ok((order, file))
    }
}

/// The command that a keeper runs.
#[derive(Default, Serialize, Deserialize)]
pub struct Program {
    /// The program's name, and its arguments.
    pub command: Vec<String>,
    /// Added to the agent's environment.
    pub variables: Vec<(String, String)>,
    /// Removed from the agent's environment.
    pub hidden_variables: Vec<String>,
    /// The file that gets its output and its errors. It then runs in that file's folder.
    pub output: Option<PathBuf>,
}

impl Program {
    /// It travels in a file, because a command can be longer than a message.
    pub(crate) fn send(&self, socket: BorrowedFd<'_>) -> io::Result<()> {
        let file = File::from(memfd_create("program", MemfdFlags::CLOEXEC)?);
        file.write_all_at(&serde_json::to_vec(self)?, 0)?;
        Order::Program.send(socket, Some(file.as_fd()))
    }

    pub(crate) fn receive(socket: BorrowedFd<'_>) -> io::Result<Self> {
        match Order::receive(socket)? {
            (Order::Program, Some(file)) => Ok(serde_json::from_str(&io::read_to_string(File::from(file))?)?),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    pub(crate) fn to_command(&self) -> io::Result<Command> {
        let (program, arguments) = self.command.split_first().ok_or(io::ErrorKind::NotFound)?;
        let mut command = Command::new(program);
        command.args(arguments).envs(self.variables.iter().cloned());
        for name in &self.hidden_variables {
            command.env_remove(name);
        }
        if let Some(path) = &self.output {
            let output = File::create(path)?;
            command.stdout(output.try_clone()?).stderr(output);
            command.current_dir(path.parent().ok_or(io::ErrorKind::NotFound)?);
        }
        Ok(command)
    }
}

/// Returns the time since the machine's boot, suspends included.
pub(crate) fn boot_time_ms() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec.unsigned_abs() * 1_000 + time.tv_nsec.unsigned_abs() / 1_000_000
}
