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
        // Each has its own part of the period. Otherwise they would take the cores from each other.
        let mut steps = Vec::new();
        for index in 0..processes.len() {
            let from = (index * 100 / processes.len()) as u32;
            steps.extend([
                (from, index, Signal::CONT),
                ((from + percent) % 100, index, Signal::STOP),
            ]);
        }
        steps.sort_by_key(|(at, ..)| *at);
        let (sender, dropped) = mpsc::channel();
        let thread = thread::spawn(move || {
            // A process may have been killed meanwhile.
            let send = |index: usize, signal| _ = pidfd_send_signal(&processes[index], signal);
            let mut now = 0;
            for &(at, index, signal) in steps.iter().cycle() {
                let pause = PERIOD * ((at + 100 - std::mem::replace(&mut now, at)) % 100) / 100;
                if dropped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                    break;
                }
                send(index, signal);
            }
            (0..processes.len()).for_each(|index| send(index, Signal::CONT));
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
