//! The system calls that rustix does not wrap.

#![expect(unsafe_code, reason = "only libc has these calls")]

use std::{
    io,
    mem::zeroed,
    os::{
        fd::{AsFd, AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd},
        unix::process::CommandExt as _,
    },
    process::Command,
    ptr, thread,
    time::{Duration, Instant},
};

use landlock::{RulesetCreated, RulesetStatus};
use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W, c_int, sock_filter, sock_fprog};
use rustix::{
    io::Errno,
    net::{AddressFamily, SocketFlags, SocketType, socketpair},
    process::{Pid, Resource, Rlimit, geteuid, setrlimit},
    thread::{CapabilitySet, capabilities, set_capabilities, set_thread_res_uid},
};
use tokio::io::{Interest, unix::AsyncFd};

use super::procfs;

/// From `fcntl.h`. The libc crate lacks it.
const F_SETSIG: c_int = 10;

fn check(result: c_int) -> io::Result<c_int> {
    match result {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(result),
    }
}

/// Copies this process, which must have no other thread. Returns the copy's id, and `None` in the copy.
pub(crate) fn fork() -> Result<Option<Pid>, Errno> {
    // SAFETY: Only the spawner and its first copy call this. They have one thread, so no lock is held by another.
    let result = check(unsafe { libc::fork() });
    result
        .map(Pid::from_raw)
        .map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::AGAIN))
}

/// Makes a file the standard input.
pub(crate) fn replace_input(file: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: The descriptor is open, and no object owns the standard input.
    check(unsafe { libc::dup2(file.as_raw_fd(), libc::STDIN_FILENO) }).map(drop)
}

/// Waits until a descriptor has input or has ended, for at most `limit`. Returns true for each such descriptor.
pub(crate) fn wait_for_input<const N: usize>(files: [Option<BorrowedFd<'_>>; N], limit: Duration) -> [bool; N] {
    let mut files = files.map(|file| libc::pollfd {
        fd: file.map_or(-1, |file| file.as_raw_fd()),
        events: libc::POLLIN,
        revents: 0,
    });

    let began = Instant::now();
    loop {
        let left_ms = limit.saturating_sub(began.elapsed()).as_micros().div_ceil(1_000);
        // SAFETY: The array has this length.
        let result = check(unsafe { libc::poll(files.as_mut_ptr(), N as _, left_ms.try_into().unwrap_or(c_int::MAX)) });
        if !result.is_err_and(|error| error.kind() == io::ErrorKind::Interrupted) {
            return files.map(|file| file.revents != 0);
        }
    }
}

/// Registers a descriptor with the runtime, so that a task can wait for its input.
pub(crate) fn watch_input(file: BorrowedFd<'_>) -> io::Result<AsyncFd<BorrowedFd<'_>>> {
    // SAFETY: The result borrows the descriptor, which therefore stays open and unchanged.
    Ok(unsafe { AsyncFd::register_with_interest(file, Interest::READABLE) }?)
}

pub(crate) fn ignore_signal(signal: c_int) {
    // SAFETY: It installs no handler.
    unsafe { libc::signal(signal, libc::SIG_IGN) };
}

/// Blocks or unblocks `SIGCHLD` for this thread, and returns the set with that signal. It neither allocates nor locks.
fn mask_child_signal(how: c_int) -> libc::sigset_t {
    // SAFETY: The set is initialised before its use, and the old mask may be null.
    unsafe {
        let mut set = zeroed();
        libc::sigemptyset(&raw mut set);
        libc::sigaddset(&raw mut set, libc::SIGCHLD);
        libc::pthread_sigmask(how, &raw const set, ptr::null_mut());
        set
    }
}

/// A descriptor that has input after a `SIGCHLD` (`signalfd(2)`).
pub(crate) struct ChildSignals(OwnedFd);

impl ChildSignals {
    /// Call it before this process has any other thread.
    pub fn new() -> io::Result<Self> {
        let set = mask_child_signal(libc::SIG_BLOCK);
        // SAFETY: The set outlives the call, which returns a new descriptor.
        unsafe {
            let result = libc::signalfd(-1, &raw const set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK);
            Ok(Self(OwnedFd::from_raw_fd(check(result)?)))
        }
    }

    pub fn clear(&self) {
        rustix::io::read(&self.0, &mut [0; size_of::<libc::signalfd_siginfo>()]).ok();
    }
}

impl AsFd for ChildSignals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Sends any signal, including a real-time one. The process may have exited. Returns false if the kernel refuses.
///
/// Without `CAP_KILL`, it refuses a signal for another user's process. `CAP_SETUID` lets the caller send it as that user.
pub(crate) fn send_signal(process: Pid, signal: c_int) -> bool {
    try_signal(process, signal) || try_signal_as_its_user(process, signal)
}

fn try_signal(process: Pid, signal: c_int) -> bool {
    // SAFETY: The call takes only integers.
    let result = check(unsafe { libc::kill(process.as_raw_pid(), signal) });
    !result.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

fn try_signal_as_its_user(process: Pid, signal: c_int) -> bool {
    let Some(user) = procfs::real_user(process) else {
        return try_signal(process, signal);
    };

    // Only this short thread changes its user. It keeps its real user id, so that the other user cannot signal it.
    let send = move || set_thread_res_uid(None, user, None).is_ok() && try_signal(process, signal);
    let sender = thread::Builder::new().spawn(send);
    sender.is_ok_and(|sender| sender.join().unwrap_or(false))
}

/// Kills a process in any way that the caller has. Returns false if it may survive.
pub(crate) fn kill(process: Pid) -> bool {
    if send_signal(process, libc::SIGKILL) {
        return true;
    }

    // Signal-driven I/O has a rule of its own: the machine's root needs no capability. The kernel reports no refusal.
    if geteuid().is_root() {
        drop(KillOnClose::of_owner(process.as_raw_pid()));
    }
    false
}

/// Makes a command start with this limit of open files. It ignores the signals of the mask, and no others.
pub(crate) fn set_before_exec(command: &mut Command, open_files: Rlimit, ignored_signals: u64) {
    let set = move || {
        for signal in 1..=u64::BITS as c_int {
            let is_ignored = ignored_signals >> (signal - 1) & 1 == 1;
            let handler = if is_ignored { libc::SIG_IGN } else { libc::SIG_DFL };
            // The kernel's `sigaction` begins with the handler. libc refuses its own two signals, which its `posix_spawn`
            // has left ignored in the spawner.
            let action = [handler, 0, 0, 0, 0];
            // SAFETY: The array is at least as large as that structure, and the old action may be null.
            unsafe {
                let old = ptr::null_mut::<usize>();
                libc::syscall(libc::SYS_rt_sigaction, signal, action.as_ptr(), old, size_of::<u64>());
            }
        }
        mask_child_signal(libc::SIG_UNBLOCK);
        Ok(setrlimit(Resource::Nofile, open_files)?)
    };
    // SAFETY: The closure only makes system calls. It neither allocates nor locks.
    unsafe { command.pre_exec(set) };
}

/// Makes a command start in a Landlock domain, with `no_new_privs`, and without some capabilities.
pub(crate) fn confine_before_exec(command: &mut Command, ruleset: RulesetCreated, dropped: CapabilitySet) {
    let mut ruleset = Some(ruleset);
    let confine = move || {
        let ruleset = ruleset.take().ok_or(Errno::INVAL)?;
        let status = ruleset.restrict_self().map_err(|_| io::Error::last_os_error())?;
        if status.ruleset == RulesetStatus::NotEnforced || !status.no_new_privs {
            return Err(Errno::NOSYS.into());
        }

        // Under `no_new_privs`, not even root gets a capability back at `execve`.
        let mut sets = capabilities(None)?;
        if sets.permitted.intersects(dropped) {
            sets.effective -= dropped;
            sets.permitted -= dropped;
            set_capabilities(None, sets)?;
        }
        Ok(())
    };
    // SAFETY: The closure only makes system calls. It neither allocates nor locks.
    unsafe { command.pre_exec(confine) };
}

/// Makes the kernel kill a process group when this is dropped, or when this process ends in any way.
///
/// It is a pair of sockets with signal-driven I/O (`fcntl(2)`). The end that closes first makes the other send `SIGKILL`.
/// The kernel refers to the group itself, so a later group with the same number is safe.
pub(crate) struct KillOnClose {
    _ends: [OwnedFd; 2],
}

impl KillOnClose {
    /// `group` may also be a process that does not lead a group yet.
    pub fn new(group: Pid) -> io::Result<Self> {
        Self::of_owner(-group.as_raw_pid())
    }

    /// `owner` is the id of a process, or the negated id of a group.
    fn of_owner(owner: c_int) -> io::Result<Self> {
        let pair = socketpair(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        let ends = <[OwnedFd; 2]>::from(pair);
        for (command, value) in [
            (libc::F_SETOWN, owner),
            (F_SETSIG, libc::SIGKILL),
            (libc::F_SETFL, libc::O_ASYNC),
        ] {
            for end in &ends {
                // SAFETY: The descriptor is open, and these commands take an integer.
                check(unsafe { libc::fcntl(end.as_raw_fd(), command, value) })?;
            }
        }
        Ok(Self { _ends: ends })
    }
}

/// A timer that kills this process, even if it is stopped.
pub(crate) struct KillTimer(libc::timer_t);

impl KillTimer {
    pub fn new() -> io::Result<Self> {
        // SAFETY: All-zero bytes are a valid `sigevent`.
        let (mut event, mut timer) = (unsafe { zeroed::<libc::sigevent>() }, ptr::null_mut());
        (event.sigev_notify, event.sigev_signo) = (libc::SIGEV_SIGNAL, libc::SIGKILL);
        // SAFETY: Both pointers are to local variables of the right types.
        check(unsafe { libc::timer_create(libc::CLOCK_BOOTTIME, &raw mut event, &raw mut timer) })?;
        Ok(Self(timer))
    }

    /// Sets the timer to a time since the boot, or else disarms it.
    pub fn set(&self, time_ms: Option<u64>) {
        // SAFETY: All-zero bytes are a valid `itimerspec`.
        let (mut time, time_ms) = (unsafe { zeroed::<libc::itimerspec>() }, time_ms.unwrap_or(0));
        time.it_value.tv_sec = (time_ms / 1_000) as _;
        time.it_value.tv_nsec = (time_ms % 1_000 * 1_000_000) as _;
        // SAFETY: The timer is never deleted, and the old value may be null.
        unsafe { libc::timer_settime(self.0, libc::TIMER_ABSTIME, &raw const time, ptr::null_mut()) };
    }
}

/// The `setsid` and `setpgid` calls of a thread and its future descendants (`seccomp_unotify(2)`).
/// Each call waits for [`GroupCalls::admit`], and fails once this is closed.
pub(crate) struct GroupCalls(OwnedFd);

impl AsFd for GroupCalls {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl GroupCalls {
    /// Needs Linux 5.7, and `CAP_SYS_ADMIN` or `no_new_privs`. It does not set the latter, which would break `sudo`.
    pub fn intercept() -> io::Result<Self> {
        let step = |code: u32, k, skip_if_equal| sock_filter {
            code: code as u16,
            jt: skip_if_equal,
            jf: 0,
            k,
        };
        let mut steps = [
            step(BPF_LD | BPF_W | BPF_ABS, 0, 0),
            step(BPF_JMP | BPF_JEQ, libc::SYS_setsid as u32, 2),
            step(BPF_JMP | BPF_JEQ, libc::SYS_setpgid as u32, 1),
            step(BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
            step(BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0),
        ];
        let program = sock_fprog {
            len: steps.len() as u16,
            filter: steps.as_mut_ptr(),
        };
        // The second flag avoids slow mitigations. The third only makes kernels refuse that could not continue a call.
        let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER
            | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW
            | libc::SECCOMP_FILTER_FLAG_TSYNC_ESRCH;
        // SAFETY: The program outlives the call, which returns a new descriptor.
        unsafe {
            let result = libc::syscall(
                libc::SYS_seccomp,
                libc::SECCOMP_SET_MODE_FILTER,
                flags,
                &raw const program,
            );
            Ok(Self(OwnedFd::from_raw_fd(check(result as c_int)?)))
        }
    }

    /// Lets a waiting call continue after `prepare`. That gets the process or thread whose group changes.
    pub fn admit(&self, prepare: impl FnOnce(Pid)) -> io::Result<()> {
        // SAFETY: All-zero bytes are a valid `seccomp_notif`.
        let mut call = unsafe { zeroed::<libc::seccomp_notif>() };
        // SAFETY: This request writes one `seccomp_notif`.
        check(unsafe { libc::ioctl(self.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) })?;
        let named = Some(call.data.args[0] as i32).filter(|id| *id > 0 && call.data.nr == libc::SYS_setpgid as c_int);
        if let Some(subject) = Pid::from_raw(named.unwrap_or(call.pid.cast_signed())) {
            prepare(subject);
        }
        let mut reply = libc::seccomp_notif_resp {
            id: call.id,
            val: 0,
            error: 0,
            flags: libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32,
        };
        loop {
            // SAFETY: This request reads one `seccomp_notif_resp`.
            match check(unsafe { libc::ioctl(self.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut reply) }) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return result.map(drop),
            }
        }
    }
}
