//! The keeper: a process between the agent and a command. It ends the command even if the agent is killed or frozen.
//!
//! It exits only after all the command's descendants have, and holds the agent's exit proof until then.
//! Its input is a socket, on which the agent sends [`Order`]s. The end of that input kills the command.

use std::{
    fs,
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
    process::{Command, Stdio},
    time::Duration,
};

use api_client::{Error, Result};
use rustix::{
    io::Errno,
    net::{
        RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
        recvmsg, sendmsg,
        sockopt::{Timeout, set_socket_timeout},
    },
    process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, set_child_subreaper, wait},
    time::{ClockId, clock_gettime},
};
use tokio::signal::unix::{SignalKind, signal};

/// The interval between checks of the deadline. A timer would not count a suspend.
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// The exit code of a keeper whose deadline had passed before it began: that of `SIGKILL`.
const KILLED: u8 = 137;

/// A message from the agent.
#[derive(Clone, Copy)]
pub(super) enum Order {
    /// Send `SIGTERM` to the command.
    Terminate,
    /// Kill the command at this [`boot_time_ms`]. The first such order starts it.
    RunUntil(u64),
}

impl Order {
    /// Sends the order. The keeper keeps `file` open until it exits.
    pub fn send(self, socket: BorrowedFd<'_>, file: Option<BorrowedFd<'_>>) -> io::Result<()> {
        let number = match self {
            Self::Terminate => 0,
            Self::RunUntil(time_ms) => time_ms.max(1),
        };
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let (mut files, bytes) = (SendAncillaryBuffer::new(&mut space), number.to_be_bytes());
        if file.is_some() {
            files.push(SendAncillaryMessage::ScmRights(file.as_slice()));
        }
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        Ok(sendmsg(socket, &[IoSlice::new(&bytes)], &mut files, flags).map(drop)?)
    }

    /// Reads an order from standard input; `None` if none has come in time.
    fn receive(kept: &mut Vec<OwnedFd>) -> io::Result<Option<Self>> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let (mut files, mut bytes) = (RecvAncillaryBuffer::new(&mut space), [0; 8]);
        let buffers = &mut [IoSliceMut::new(&mut bytes)];
        match recvmsg(io::stdin().as_fd(), buffers, &mut files, RecvFlags::CMSG_CLOEXEC) {
            Err(Errno::AGAIN | Errno::INTR) => return Ok(None),
            Ok(message) if message.bytes == 8 => {}
            Ok(_) | Err(_) => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
        for message in files.drain() {
            if let RecvAncillaryMessage::ScmRights(files) = message {
                kept.extend(files);
            }
        }
        Ok(Some(match u64::from_be_bytes(bytes) {
            0 => Self::Terminate,
            time_ms => Self::RunUntil(time_ms),
        }))
    }
}

/// Returns the time since the machine's boot, suspends included.
pub(super) fn boot_time_ms() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec.unsigned_abs() * 1_000 + time.tv_nsec.unsigned_abs() / 1_000_000
}

/// Runs a command for an agent, and returns its exit code as a shell would.
///
/// # Errors
/// Standard input is not an agent's socket, or the command cannot be started.
pub fn run(command: &[String]) -> Result<u8> {
    let (program, arguments) = command
        .split_first()
        .map_or(("", &[][..]), |(first, rest)| (first, rest));
    let failed = |error: io::Error| {
        let hint = "check the command after `--`, and that it is executable";
        Error::invalid(format!("cannot run `{program}`: {error}"), hint)
    };
    // A supervisor may signal all processes at once. Only the agent decides when the command stops.
    let kinds = [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::hangup()];
    let _handlers = kinds.map(signal);
    let mut kept = Vec::new();
    let first = Order::receive(&mut kept).map_err(failed)?;
    let Some(Order::RunUntil(deadline_ms)) = first.filter(|order| !is_over(*order)) else {
        return Ok(KILLED);
    };
    let start = || {
        set_child_subreaper(Some(getpid()))?;
        set_socket_timeout(io::stdin().as_fd(), Timeout::Recv, Some(CHECK_EVERY))?;
        Command::new(program).args(arguments).stdin(Stdio::null()).spawn()
    };
    let child = Pid::from_child(&start().map_err(failed)?);
    std::thread::spawn(move || {
        obey(child, deadline_ms, &mut kept);
        kill_children();
        // The proof stays locked until this process exits.
        std::mem::forget(kept);
    });
    let mut code = None;
    loop {
        match wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid == child => code = Some(exit_code(status)),
            Ok(_) | Err(Errno::INTR) => {}
            Err(_) => return Ok(code.unwrap_or(KILLED)),
        }
        // The children of a killed process become this one's, and are found in the next round.
        if code.is_some() {
            kill_children();
        }
    }
}

fn is_over(order: Order) -> bool {
    matches!(order, Order::RunUntil(time_ms) if time_ms <= boot_time_ms())
}

/// Follows the agent's orders until the command must be killed.
fn obey(child: Pid, mut deadline_ms: u64, kept: &mut Vec<OwnedFd>) {
    loop {
        match Order::receive(kept) {
            Ok(Some(Order::Terminate)) => drop(kill_process(child, Signal::TERM)),
            Ok(Some(Order::RunUntil(time_ms))) => deadline_ms = time_ms,
            Ok(None) if boot_time_ms() < deadline_ms => {}
            Ok(None) | Err(_) => return,
        }
    }
}

fn kill_children() {
    let own = getpid().as_raw_nonzero().to_string();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let pid = entry.file_name().to_str().and_then(|name| name.parse().ok());
        let Some(pid) = pid.and_then(Pid::from_raw) else {
            continue;
        };
        // The parent's id is the second field after the name, which is in brackets and may hold any bytes.
        let stat = fs::read(entry.path().join("stat")).unwrap_or_default();
        let fields = stat.rsplit(|byte| *byte == b')').next().unwrap_or_default();
        if fields.split(|byte| *byte == b' ').nth(2) == Some(own.as_bytes()) {
            kill_process(pid, Signal::KILL).ok();
        }
    }
}

fn exit_code(status: WaitStatus) -> u8 {
    let code = status
        .exit_status()
        .or(status.terminating_signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(KILLED)
}
