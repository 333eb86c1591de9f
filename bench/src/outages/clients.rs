//! The clients of one service. Each key gets requests at a fixed rate, so a request that hangs delays no other.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    task::JoinSet,
    time::{MissedTickBehavior, interval, timeout},
};

/// The time between two requests for a key, which is also the precision of all results.
const REQUEST_EVERY: Duration = Duration::from_millis(200);
/// A request fails after this time. It exceeds the time for which an agent holds a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
/// A shorter time without a response is no outage.
pub(super) const OUTAGE_MIN: Duration = Duration::from_secs(1);

/// The results of the requests for one key.
#[derive(Debug, Default)]
struct Responses {
    /// The time of each success, oldest first.
    successes: Vec<Instant>,
    failures: usize,
}

/// The effect of a fault on a service's clients.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Observation {
    /// The longest time for which one key got no successful response.
    pub unserved: Duration,
    /// The start of the first key's outage and the end of the last one's, counted from the fault; none without an outage.
    pub outage: Option<(Duration, Duration)>,
    pub failures: usize,
}

/// Dropping it ends all requests.
pub(super) struct Clients {
    keys: Vec<Arc<Mutex<Responses>>>,
    _tasks: JoinSet<()>,
}

impl Clients {
    /// Begins to send requests for these keys to an agent. Needs a tokio runtime.
    pub fn start(port: u16, keys: &[String]) -> Self {
        let mut tasks = JoinSet::new();
        let mut all = Vec::new();
        for key in keys {
            let responses = Arc::default();
            tasks.spawn(keep_asking(port, key.clone(), Arc::clone(&responses)));
            all.push(responses);
        }
        Self {
            keys: all,
            _tasks: tasks,
        }
    }

    /// Returns true if every key has had a successful response since this time.
    pub fn are_served_since(&self, since: Instant) -> bool {
        let mut latest = self.keys.iter().map(|key| lock(key).successes.last().copied());
        latest.all(|success| success > Some(since))
    }

    /// Returns what the clients have seen since a fault.
    pub fn observe(&self, fault: Instant) -> Observation {
        let mut seen = Observation::default();
        for responses in &self.keys {
            seen.add_key(&lock(responses), fault);
        }
        seen
    }
}

impl Observation {
    /// Adds a key's failures, and its longest time without a success.
    fn add_key(&mut self, responses: &Responses, fault: Instant) {
        self.failures += responses.failures;

        let times = responses.successes.iter().map(|at| at.saturating_duration_since(fault));
        let gaps = times.clone().zip(times.skip(1));
        let longest = gaps.max_by_key(|(from, until)| until.saturating_sub(*from));
        let Some((from, until)) = longest else { return };
        let length = until.saturating_sub(from);
        self.unserved = self.unserved.max(length);

        if length >= OUTAGE_MIN {
            let (first, last) = self.outage.unwrap_or((from, until));
            self.outage = Some((first.min(from), last.max(until)));
        }
    }
}

fn lock(responses: &Mutex<Responses>) -> MutexGuard<'_, Responses> {
    responses.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn keep_asking(port: u16, key: String, responses: Arc<Mutex<Responses>>) {
    let request = format!("GET /id/{key} HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n");
    let mut running = JoinSet::new();
    let mut ticks = interval(REQUEST_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        while running.try_join_next().is_some() {}
        running.spawn(ask_and_record(port, request.clone(), Arc::clone(&responses)));
    }
}

async fn ask_and_record(port: u16, request: String, responses: Arc<Mutex<Responses>>) {
    let response = timeout(REQUEST_TIMEOUT, ask(port, &request)).await;
    let mut responses = lock(&responses);
    match response {
        Ok(Ok(response)) if response.starts_with(b"HTTP/1.1 200 ") => responses.successes.push(Instant::now()),
        _ => responses.failures += 1,
    }
}

async fn ask(port: u16, request: &str) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await?;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the observation of keys that had successes at these times, in ms. The fault came at 1,000 ms.
    fn observe(keys: &[&[u64]]) -> Observation {
        let start = Instant::now();
        let mut seen = Observation::default();
        for times in keys {
            let responses = Responses {
                successes: times.iter().map(|ms| start + Duration::from_millis(*ms)).collect(),
                failures: 1,
            };
            seen.add_key(&responses, start + Duration::from_secs(1));
        }
        seen
    }

    #[test]
    fn outage_lasts_from_the_first_unserved_key_until_the_last_is_served() {
        let seen = observe(&[&[900, 6_000, 6_200], &[900, 1_500, 2_000, 9_000]]);
        assert_eq!(seen.outage, Some((Duration::ZERO, Duration::from_secs(8))));
        assert_eq!((seen.unserved, seen.failures), (Duration::from_secs(7), 2));
    }

    #[test]
    fn short_pause_is_no_outage() {
        let seen = observe(&[&[900, 1_100, 1_700]]);
        assert_eq!((seen.outage, seen.unserved), (None, Duration::from_millis(600)));
    }
}
