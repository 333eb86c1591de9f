//! Limits the CPU time of processes, so that the servers can be overloaded before their clients fill the machine.

use std::{
    os::fd::OwnedFd,
    sync::mpsc::{self, RecvTimeoutError},
    thread::{self, JoinHandle},
    time::Duration,
};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// Far below an election timeout, so that a throttled node looks slow and never absent.
const PERIOD: Duration = Duration::from_millis(20);

/// Stops and continues processes in turns, until it is dropped.
pub(super) struct Throttle(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl Throttle {
    /// Lets the processes run for `percent` of the time.
    pub fn start(pids: &[u32], percent: u32) -> Self {
        if percent >= 100 {
            return Self(None);
        }
        let open = |pid: &u32| pidfd_open(Pid::from_raw(pid.cast_signed())?, PidfdFlags::empty()).ok();
        let processes: Vec<OwnedFd> = pids.iter().filter_map(open).collect();
        let (running, (sender, dropped)) = (PERIOD * percent / 100, mpsc::channel());
        let thread = thread::spawn(move || {
            // A process may have been killed meanwhile.
            let signal = |signal| processes.iter().for_each(|one| _ = pidfd_send_signal(one, signal));
            while dropped.recv_timeout(running) == Err(RecvTimeoutError::Timeout) {
                signal(Signal::STOP);
                thread::sleep(PERIOD.saturating_sub(running));
                signal(Signal::CONT);
            }
        });
        Self(Some((sender, thread)))
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.0.take() {
            drop(sender);
            thread.join().ok();
        }
    }
}
