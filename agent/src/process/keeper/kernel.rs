//! The system calls that rustix does not wrap.

#![expect(unsafe_code, reason = "only libc has these calls")]

use std::{
    io,
    mem::zeroed,
    os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd},
    ptr,
};

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W, c_int, sock_filter, sock_fprog};
use rustix::{
    net::{AddressFamily, SocketFlags, SocketType, socketpair},
    process::Pid,
};

/// From `fcntl.h`. The libc crate lacks it.
const F_SETSIG: c_int = 10;

fn check(result: c_int) -> io::Result<c_int> {
    match result {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(result),
    }
}

/// Sends any signal, including a real-time one. The process may have exited.
pub(super) fn send_signal(process: Pid, signal: c_int) {
    // SAFETY: The call takes only integers.
    unsafe { libc::kill(process.as_raw_pid(), signal) };
}

/// Makes the kernel kill a process group when this is dropped, or when this process ends in any way.
///
/// It is a pair of sockets with signal-driven I/O (`fcntl(2)`). The end that closes first makes the other send `SIGKILL`.
/// The kernel refers to the group itself, so a later group with the same number is safe.
pub(super) struct KillOnClose {
    _ends: [OwnedFd; 2],
}

impl KillOnClose {
    /// `group` may also be a process that does not lead a group yet.
    pub fn new(group: Pid) -> io::Result<Self> {
        let pair = socketpair(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        let ends = <[OwnedFd; 2]>::from(pair);
        for (command, value) in [
            (libc::F_SETOWN, -group.as_raw_pid()),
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
pub(super) struct KillTimer(libc::timer_t);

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
pub(super) struct GroupCalls(OwnedFd);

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

    /// Waits for a call, and lets it continue after `prepare`. That gets the process or thread whose group changes.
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
