//! Background load that must succeed while a test injects faults.

use std::{
    sync::{
        Arc, Mutex, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use api_client::Client;

use super::{
    clients::{client, wait},
    records::{peer_request, unique},
};
use crate::{Mesh, SOON, wait_until};

/// Callers that each repeat a round of requests until the load ends or is dropped. Every round must succeed.
#[derive(Default)]
pub struct Load {
    state: Arc<State>,
    /// The number of rounds that each caller has completed.
    rounds: Vec<Arc<AtomicU64>>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct State {
    stop: AtomicBool,
    /// Each round holds it for reading.
    gate: RwLock<()>,
    failures: Mutex<Vec<String>>,
}

impl Load {
    /// Registers peers with an SDK client that knows all current nodes.
    pub fn start(mesh: &Mesh) -> Self {
        Self::by([client(mesh, "operate")])
    }

    /// Registers peers with each of these clients.
    pub fn by(clients: impl IntoIterator<Item = Client>) -> Self {
        let mut load = Self::default();
        for sdk in clients {
            load.add(Duration::from_millis(5), move |_| {
                let id = unique("load");
                let written = wait(sdk.register_peer(peer_request(&id)));
                written.map(drop).map_err(|error| format!("{id}: {error:?}"))
            });
        }
        load
    }

    /// Adds a caller. `round` gets the round's number, from 1. The pause leaves CPU time to other tests.
    pub fn add(&mut self, pause: Duration, round: impl Fn(u64) -> Result<(), String> + Send + 'static) {
        let (caller, state, done) = (self.rounds.len(), self.state.clone(), Arc::<AtomicU64>::default());
        self.rounds.push(done.clone());
        self.threads.push(thread::spawn(move || {
            for number in (1..).take_while(|_| !state.stop.load(Ordering::Relaxed)) {
                let open = state.gate.read().unwrap();
                if let Err(failure) = round(number) {
                    let failure = format!("caller {caller}, round {number}: {failure}");
                    state.failures.lock().unwrap().push(failure);
                    return;
                }
                done.store(number, Ordering::Relaxed);
                drop(open);
                thread::sleep(pause);
            }
        }));
    }

    /// Returns the number of rounds that all callers have completed together.
    pub fn count(&self) -> u64 {
        self.counts().sum()
    }

    /// Waits until every caller has completed some more rounds.
    #[track_caller]
    pub fn goes_on(&self, what: &str) {
        self.completes(6, SOON, what);
    }

    /// Waits until every caller has completed `rounds` more rounds.
    #[track_caller]
    pub fn completes(&self, rounds: u64, within: Duration, what: &str) {
        let wanted: Vec<_> = self.counts().map(|done| done + rounds).collect();
        let completed = wait_until(within, what, || {
            !self.failures().is_empty() || self.counts().zip(&wanted).all(|(done, wanted)| done >= *wanted)
        });
        assert_eq!(self.failures(), Vec::<String>::new(), "{what}");
        completed.unwrap();
    }

    /// Runs `look` while no request is in flight.
    pub fn paused<T>(&self, look: impl FnOnce() -> T) -> T {
        let _closed = self.state.gate.write().unwrap();
        look()
    }

    /// Stops the callers, and returns the number of rounds. None may have failed.
    #[track_caller]
    pub fn end(mut self) -> u64 {
        self.state.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().unwrap();
        }
        assert_eq!(self.failures(), Vec::<String>::new());
        self.count()
    }

    fn counts(&self) -> impl Iterator<Item = u64> {
        self.rounds.iter().map(|done| done.load(Ordering::Relaxed))
    }

    fn failures(&self) -> Vec<String> {
        self.state.failures.lock().unwrap().clone()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // The callers must not outlive a failed test.
        self.state.stop.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failing_in_round_3() -> Load {
        let mut load = Load::default();
        load.add(Duration::from_millis(1), |_| Ok(()));
        load.add(Duration::ZERO, |round| {
            if round < 3 { Ok(()) } else { Err("planted".to_owned()) }
        });
        wait_until(SOON, "the failure", || load.threads[1].is_finished()).unwrap();
        load
    }

    #[test]
    #[should_panic(expected = "caller 1, round 3: planted")]
    fn failed_round_fails_the_wait() {
        failing_in_round_3().goes_on("rounds");
    }

    #[test]
    #[should_panic(expected = "caller 1, round 3: planted")]
    fn failed_round_fails_the_end() {
        failing_in_round_3().end();
    }
}
