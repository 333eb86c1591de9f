//! The messages from the agent to a keeper. Both run the same program file, so the format is private.

use std::{
    fs::File,
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::fd::{AsFd as _, BorrowedFd},
};

use rustix::{
    net::{
        RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
        recvmsg, sendmsg,
    },
    time::{ClockId, clock_gettime},
};

#[derive(Clone, Copy)]
pub(in crate::process) enum Order {
    /// Kill the command at this [`boot_time_ms`]. The first such order starts it.
    RunUntil(u64),
    /// Begin a graceful stop. The agent ends it after this time.
    Terminate { grace_ms: u64 },
    /// Pass this signal on.
    Forward(i32),
    /// Keep the file that comes with this order as a share in the exit proof.
    Hold { mark: Option<u64> },
}

impl Order {
    /// Sends the order without waiting.
    pub fn send(self, socket: BorrowedFd<'_>, file: Option<&File>) -> io::Result<()> {
        let (kind, number) = match self {
            Self::RunUntil(time_ms) => (b'R', time_ms),
            Self::Terminate { grace_ms } => (b'T', grace_ms),
            Self::Forward(signal) => (b'F', signal.unsigned_abs().into()),
            Self::Hold { mark } => (b'H', mark.unwrap_or(0)),
        };
        let (mut space, file) = (
            [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))],
            file.map(File::as_fd),
        );
        let mut files = SendAncillaryBuffer::new(&mut space);
        if file.is_some() {
            files.push(SendAncillaryMessage::ScmRights(file.as_slice()));
        }
        let (kind, number, flags) = ([kind], number.to_be_bytes(), SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
        Ok(sendmsg(socket, &[IoSlice::new(&kind), IoSlice::new(&number)], &mut files, flags).map(drop)?)
    }

    /// Reads an order without waiting.
    pub fn receive(socket: BorrowedFd<'_>) -> io::Result<(Self, Option<File>)> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let (mut files, mut bytes) = (RecvAncillaryBuffer::new(&mut space), [0; 9]);
        let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
        recvmsg(socket, &mut [IoSliceMut::new(&mut bytes)], &mut files, flags)?;
        let file = files.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next(),
            _ => None,
        });
        let [kind, number @ ..] = bytes;
        let order = match (kind, u64::from_be_bytes(number)) {
            (b'R', time_ms) => Self::RunUntil(time_ms),
            (b'T', grace_ms) => Self::Terminate { grace_ms },
            (b'F', signal) => Self::Forward(signal.try_into().map_err(io::Error::other)?),
            (b'H', mark) => Self::Hold {
                mark: (mark > 0).then_some(mark),
            },
            _ => return Err(io::ErrorKind::UnexpectedEof.into()),
        };
        Ok((order, file.map(File::from)))
    }
}

/// Returns the time since the machine's boot, suspends included.
pub(in crate::process) fn boot_time_ms() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec.unsigned_abs() * 1_000 + time.tv_nsec.unsigned_abs() / 1_000_000
}
