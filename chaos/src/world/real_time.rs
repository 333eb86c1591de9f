//! Hides real time from the libraries in a simulation.
//!
//! `h2` reads the machine's clock: after a second it forgets a stream that it has reset, and answers late data
//! differently. A seed would then take another course on a busy machine. hyper has no setting for this on a server.
//! So on Linux this module replaces the C library's `clock_gettime`.
//!
//! The `mad-turmoil` crate does that for a whole process. Here the process that runs many seeds needs real deadlines.

use std::cell::Cell;

thread_local! {
    static IS_STOPPED: Cell<bool> = const { Cell::new(false) };
}

/// Stops `Instant` and `SystemTime` of the standard library for this thread, for good.
pub fn stop() {
    IS_STOPPED.set(true);
}

/// # Safety
/// As in C, `time` must be valid for a write.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "only a C symbol can replace the clock of every library")]
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    if IS_STOPPED.get() {
        let tv_sec = (super::clock::EPOCH_MS / 1_000).cast_signed();
        // SAFETY: the caller vouches for the pointer.
        unsafe { time.write(libc::timespec { tv_sec, tv_nsec: 0 }) };
        return 0;
    }
    // SAFETY: the system call takes the same arguments, and sets `errno` in the same way.
    let result = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) };
    if result == 0 { 0 } else { -1 }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::{
        thread,
        time::{Duration, Instant, SystemTime},
    };

    #[test]
    fn time_stands_still_only_for_the_thread_that_stopped_it() {
        let (began, pause) = (Instant::now(), Duration::from_millis(2));
        let stopped = thread::spawn(move || {
            super::stop();
            let before = (Instant::now(), SystemTime::now());
            thread::sleep(pause);
            assert_eq!((Instant::now(), SystemTime::now()), before);
        });
        stopped.join().unwrap();
        assert!(began.elapsed() >= pause);
    }
}
