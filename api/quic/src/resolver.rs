//! DNS lookups for outgoing connections, over TCP as over QUIC.
//!
//! The system's resolver waits 5 s for a silent name server before it asks the next one, which is longer than a connect
//! timeout. A lookup therefore outlives its callers, and the last good addresses stand in for a slow or failed one.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr, ToSocketAddrs as _},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// Time for which the result of a lookup is used without a new one.
const REUSE_FOR: Duration = Duration::from_millis(500);
/// Age of a running lookup at which callers take the last good addresses instead.
const SLOW_AFTER: Duration = Duration::from_millis(200);
/// Maximum number of names, and so of lookup threads.
const NAMES_MAX: usize = 1_024;

/// The failure to find an address for a name.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}{name}: {why}", Self::PREFIX)]
pub struct LookupError {
    name: String,
    why: String,
}

impl LookupError {
    /// The start of the error's text.
    pub const PREFIX: &'static str = "DNS cannot resolve ";
}

/// Resolves host names, with at most one lookup per name at a time. Clones share their results.
#[derive(Clone, Debug)]
pub struct Resolver {
    names: Arc<Mutex<BTreeMap<String, watch::Sender<Entry>>>>,
    warn: fn(&LookupError),
}

#[derive(Debug, Default)]
struct Entry {
    /// The result of the last lookup that succeeded.
    addresses: Vec<SocketAddr>,
    running_since: Option<Instant>,
    ended_at: Option<Instant>,
    /// The reason why the last lookup failed.
    failure: Option<String>,
    /// True from a warning until a lookup succeeds in time.
    has_warned: bool,
}

impl Resolver {
    /// Creates a resolver that calls `warn` when the lookups of a name become slow or begin to fail.
    #[must_use]
    pub fn new(warn: fn(&LookupError)) -> Self {
        Self {
            names: Arc::default(),
            warn,
        }
    }

    /// Returns the addresses of `host`. If the lookup is slow or fails, returns those of the last one that succeeded.
    ///
    /// # Errors
    /// No lookup has succeeded by `deadline`. A running one continues, and a later call gets its result.
    pub async fn resolve(&self, host: &str, port: u16, deadline: Instant) -> Result<Vec<SocketAddr>, LookupError> {
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(address, port)]);
        }
        let entry = self.begin(host)?;
        let slow_at = {
            let entry = entry.borrow();
            let since = entry.running_since.filter(|_| !entry.addresses.is_empty());
            since.map(|since| since + SLOW_AFTER)
        };
        let mut changes = entry.subscribe();
        let ended = changes.wait_for(|entry| entry.running_since.is_none());
        drop(timeout_at(slow_at.map_or(deadline, |at| at.min(deadline)), ended).await);

        let (mut addresses, mut problem, mut is_new) = (Vec::new(), None, false);
        entry.send_modify(|entry| {
            addresses.clone_from(&entry.addresses);
            problem = entry.problem(host);
            is_new = problem.is_some() && !std::mem::replace(&mut entry.has_warned, true);
        });
        if let Some(problem) = problem.as_ref().filter(|_| is_new) {
            (self.warn)(problem);
        }
        addresses.iter_mut().for_each(|address| address.set_port(port));
        problem.filter(|_| addresses.is_empty()).map_or(Ok(addresses), Err)
    }

    /// Returns a suffix for a connection error if the addresses of `host` may be out of date; otherwise an empty text.
    #[must_use]
    pub fn stale_note(&self, host: &str) -> String {
        let names = self.names.lock();
        let entry = names.get(host).map(watch::Sender::borrow);
        let problem = entry.filter(|entry| !entry.addresses.is_empty());
        let problem = problem.and_then(|entry| entry.problem(host));
        problem.map_or_else(String::new, |problem| format!(" at its last known address ({problem})"))
    }

    /// Returns the entry of `host`, and starts a lookup unless one is running or has just ended.
    fn begin(&self, host: &str) -> Result<watch::Sender<Entry>, LookupError> {
        let failed = |why: String| LookupError {
            name: host.to_owned(),
            why,
        };
        let mut names = self.names.lock();
        if names.len() >= NAMES_MAX && !names.contains_key(host) {
            let ended = names.iter().filter(|(_, entry)| entry.borrow().running_since.is_none());
            let oldest = ended.min_by_key(|(_, entry)| entry.borrow().ended_at);
            let oldest = oldest.ok_or_else(|| failed(format!("{NAMES_MAX} other lookups are running")))?;
            let oldest = oldest.0.clone();
            names.remove(&oldest);
        }
        let entry = names.entry(host.to_owned()).or_default().clone();
        let is_due = entry.send_if_modified(|entry| {
            let is_due = entry.running_since.is_none() && entry.ended_at.is_none_or(|at| at.elapsed() >= REUSE_FOR);
            entry.running_since = entry.running_since.or_else(|| is_due.then(Instant::now));
            is_due
        });
        if is_due {
            let (name, result) = (host.to_owned(), entry.clone());
            // A hung lookup in Tokio's blocking pool would keep the process from exiting.
            let thread = std::thread::Builder::new().name("meshkit-dns".to_owned());
            let spawned = thread.spawn(move || {
                let found = (name.as_str(), 0).to_socket_addrs().map(Iterator::collect);
                result.send_modify(|entry| entry.end(found));
            });
            if let Err(error) = spawned {
                entry.send_modify(|entry| entry.end(Err(error)));
            }
        }
        Ok(entry)
    }
}

impl Entry {
    fn end(&mut self, found: std::io::Result<Vec<SocketAddr>>) {
        let was_slow = self.running_since.take().is_some_and(|at| at.elapsed() >= SLOW_AFTER);
        self.ended_at = Some(Instant::now());
        self.failure = match found {
            Ok(addresses) if addresses.is_empty() => Some("the name has no address".to_owned()),
            Ok(addresses) => {
                self.addresses = addresses;
                self.has_warned &= was_slow;
                None
            }
            Err(error) => {
                let why = error.to_string().to_lowercase();
                Some(why.replace("failed to lookup address information: ", ""))
            }
        };
    }

    fn problem(&self, host: &str) -> Option<LookupError> {
        let silence = || {
            self.running_since
                .map(|_| "no answer from the name servers yet".to_owned())
        };
        Some(LookupError {
            name: host.to_owned(),
            why: self.failure.clone().or_else(silence)?,
        })
    }
}
