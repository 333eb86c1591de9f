//! The messages from the agent to its spawner and its keepers. All run the same program file, so the format is private.

use std::{
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::fd::{BorrowedFd, OwnedFd},
};

use rustix::{
    net::{
        RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
        recvmsg, sendmsg,
    },
    time::{ClockId, clock_gettime},
};

use crate::inheritance::Inheritance;

#[derive(Clone, Copy)]
pub(crate) enum Order {
    /// To the spawner: start a keeper for the socket that comes with this order.
    Spawn,
    /// Read the [`Program`](crate::Program) from the file that comes with this order. It is a keeper's first order.
    Program,
    /// Start the command with this state.
    Inherit(Inheritance),
    /// Kill the command at this [`boot_time_ms`]. The first such order starts it.
    RunUntil(u64),
    /// Begin a graceful stop, in which a server has `grace_ms` to exit after its signal. Kill nothing before the
    /// [`boot_time_ms`] `spared_until_ms`. A second order of this kind only replaces that time.
    Terminate {
        signal: i32,
        grace_ms: u64,
        spared_until_ms: u64,
    },
    /// Pass this signal on.
    Forward(i32),
    /// Keep the file that comes with this order as a share in the exit proof.
    Hold { mark: Option<u64> },
}

impl Order {
    /// Sends the order without waiting.
    pub fn send(self, socket: BorrowedFd<'_>, file: Option<BorrowedFd<'_>>) -> io::Result<()> {
        let (kind, numbers) = match self {
            Self::Spawn => (b'S', [0; 3]),
            Self::Program => (b'P', [0; 3]),
            Self::Inherit(state) => (b'I', [state.open_files, state.ignored_signals, 0]),
            Self::RunUntil(time_ms) => (b'R', [time_ms, 0, 0]),
            Self::Terminate {
                signal,
                grace_ms,
                spared_until_ms,
            } => (b'T', [signal.unsigned_abs().into(), grace_ms, spared_until_ms]),
            Self::Forward(signal) => (b'F', [signal.unsigned_abs().into(), 0, 0]),
            Self::Hold { mark } => (b'H', [mark.unwrap_or(0), 0, 0]),
        };
        let kind = [kind];
        let numbers = numbers.map(u64::to_be_bytes);
        let parts = [&kind[..], numbers.as_flattened()].map(IoSlice::new);

        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut files = SendAncillaryBuffer::new(&mut space);
        if file.is_some() {
            files.push(SendAncillaryMessage::ScmRights(file.as_slice()));
        }

        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        Ok(sendmsg(socket, &parts, &mut files, flags).map(drop)?)
    }

    /// Reads an order without waiting.
    pub fn receive(socket: BorrowedFd<'_>) -> io::Result<(Self, Option<OwnedFd>)> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut files = RecvAncillaryBuffer::new(&mut space);
        let mut kind = [0];
        let mut numbers = [[0; 8]; 3];
        let mut parts = [&mut kind[..], numbers.as_flattened_mut()].map(IoSliceMut::new);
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

        let order = match (kind[0], numbers.map(u64::from_be_bytes)) {
            (b'S', _) => Self::Spawn,
            (b'P', _) => Self::Program,
            (b'I', [open_files, ignored_signals, _]) => Self::Inherit(Inheritance {
                open_files,
                ignored_signals,
            }),
            (b'R', [time_ms, ..]) => Self::RunUntil(time_ms),
            (b'T', [signal, grace_ms, spared_until_ms]) => Self::Terminate {
                signal: signal.try_into().map_err(io::Error::other)?,
                grace_ms,
                spared_until_ms,
            },
            (b'F', [signal, ..]) => Self::Forward(signal.try_into().map_err(io::Error::other)?),
            (b'H', [mark, ..]) => Self::Hold {
                mark: (mark > 0).then_some(mark),
            },
            _ => return Err(io::ErrorKind::UnexpectedEof.into()),
        };
        Ok((order, file))
    }
}

/// Returns the time since the machine's boot, suspends included.
pub(crate) fn boot_time_ms() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec.unsigned_abs() * 1_000 + time.tv_nsec.unsigned_abs() / 1_000_000
}
