//! The counters of three workloads: clients that increment them through agents or a router, and their store.
//!
//! The store listens on a Unix socket. So no fault of the network delays it, and a frozen service holds no lock in it.

mod check;
mod routed;
mod runs;
pub(super) mod server;
mod struck;
mod unfenced;

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    io,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use harness::truth::Gap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpStream, UnixListener, UnixStream},
    task::JoinSet,
    time::{sleep, timeout},
};

pub(super) use self::struck::SlowUpdate;
use super::{
    fleet::{self, MODES, Peer, Program},
    store::machine_time_us,
    truth,
};
use crate::{
    Error, Result,
    history::Recorder,
    record::{Outcome, Record, Request},
    workload::Setup,
};

/// The longest pause between two updates of a client, in milliseconds.
const PAUSE_MS_MAX: u64 = 1_000;

/// The time for which a client waits. It outlasts the default of `--hold`.
const PATIENCE: Duration = Duration::from_secs(15);

/// A client goes on after this time without a response. Otherwise a hung request would hide the end of an outage.
const OVERLAP_AFTER: Duration = Duration::from_secs(2);

/// One in this many clients leaves within [`IMPATIENCE_MS_MAX`], mostly while the service works on its request.
const LEAVES_ONE_IN: u32 = 20;
const IMPATIENCE_MS_MAX: u64 = 200;

/// One increment, as its client saw it.
#[derive(Debug, Clone, Serialize)]
struct Update {
    key: String,
    /// The agent or the peer that the client called.
    entry: String,
    began_us: u64,
    ended_us: u64,
    reply: Reply,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
enum Reply {
    /// The counter's new value.
    Value(u64),
    /// 503, because the key's owner had reached `--max-keys`.
    NoRoom,
    /// Any other status but 200.
    Status(u16),
    /// The client could not connect.
    NotSent,
    /// The connection ended before the response did.
    Cut,
    /// The response is outstanding, or the client has left.
    Unknown,
}

impl Reply {
    /// Returns `None` for a status that a valid request must never get.
    fn outcome(self) -> Option<Outcome> {
        match self {
            Self::Value(_) => Some(Outcome::Served),
            // The service responds with 409 if the store has refused its token.
            Self::NotSent | Self::NoRoom | Self::Status(409 | 503) => Some(Outcome::Failed),
            Self::Cut | Self::Unknown | Self::Status(502 | 504) => Some(Outcome::Unknown),
            Self::Status(_) => None,
        }
    }

    fn parse(response: &str) -> Option<Self> {
        let (head, body) = response.split_once("\r\n\r\n")?;
        let body = match head.contains("transfer-encoding: chunked") {
            // Sizes and chunks alternate, and no chunk has this separator.
            true => body
                .strip_suffix("\r\n0\r\n\r\n")?
                .split("\r\n")
                .skip(1)
                .step_by(2)
                .collect(),
            false => body.to_owned(),
        };
        match head.split(' ').nth(1)?.parse().ok()? {
            // A service that has sent its headers early cannot report the store's refusal in its status.
            200 if body.trim() == "None" => Some(Self::Status(409)),
            200 => body.strip_suffix('\n')?.trim().parse().ok().map(Self::Value),
            503 if body.contains("--max-keys") => Some(Self::NoRoom),
            status => Some(Self::Status(status)),
        }
    }
}

/// A line from a service to the store.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Message {
    Call(Call),
    /// Several calls in order. The response is that of the last.
    Calls {
        calls: Vec<Call>,
    },
    /// An update has reached the service of an agent.
    Arrival {
        update: usize,
        process: u32,
    },
    Run {
        run: runs::Run,
    },
    Stop {
        stop: runs::Stop,
    },
}

/// The agent whose service received an update, and the time of that.
#[derive(Debug, Clone, Copy, Serialize)]
struct Arrival {
    process: u32,
    at_us: u64,
}

/// A service's call to the store. Without a change, it is a read.
#[derive(Debug, Serialize, Deserialize)]
struct Call {
    key: String,
    token: (u64, u64),
    change: Option<Change>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Change {
    /// The index of the client's update.
    update: usize,
    value: u64,
    /// The peer's name and process.
    peer: String,
    process: u32,
    #[serde(default)]
    source: Source,
}

/// The place from which an SDK's peer took the value that it incremented.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Source {
    #[default]
    Store,
    Memory,
    /// The store, because a stop with the reason `resized` had dropped the entry.
    StoreAfterResize,
}

/// A change that the store has accepted.
#[derive(Debug, Clone, Serialize)]
struct Commit {
    at_us: u64,
    token: (u64, u64),
    #[serde(flatten)]
    change: Change,
}

/// The store's state of one key.
#[derive(Debug, Default, Serialize)]
struct Counter {
    highest_token: (u64, u64),
    commits: Vec<Commit>,
    /// Number of calls under a lower token.
    refusals: usize,
}

/// The records of the clients and of the store. One lock guards both, so they can be checked at any time.
#[derive(Debug, Default, Serialize)]
struct History {
    updates: Vec<Update>,
    counters: BTreeMap<String, Counter>,
    /// The finished calls of a router. Each of their attempts is an update.
    calls: Vec<routed::RoutedCall>,
    /// The services whose store accepts old tokens.
    unfenced: BTreeSet<&'static str>,
    /// The updates that have reached the service of an agent, by index.
    arrivals: BTreeMap<usize, Arrival>,
    partitions: Vec<struck::Partition>,
    disablings: Vec<struck::Disabling>,
    /// The agents that were killed while their services could have unsaved updates.
    killed_unsaved: BTreeSet<u32>,
    /// The keys on which an agent has ended a long poll.
    cut_polls: BTreeSet<String>,
    /// The processes that have tried the lock of a key.
    runs: Vec<runs::Run>,
    stops: Vec<runs::Stop>,
}

fn service_of(key: &str) -> &str {
    key.split('/').next().unwrap_or_default()
}

impl History {
    /// Returns the counter's value after the call, or `None` if it has seen a higher token.
    ///
    /// A read raises the token too. Otherwise the former owner could write between its successor's read and write.
    fn apply(&mut self, call: Call, at_us: u64) -> Option<u64> {
        let checks_token = self.checks_token(&call);
        let Call { key, token, change } = call;
        let counter = self.counters.entry(key).or_default();
        if token < counter.highest_token && checks_token {
            counter.refusals += 1;
            return None;
        }
        counter.highest_token = counter.highest_token.max(token);
        let commit = change.map(|change| Commit { at_us, token, change });
        counter.commits.extend(commit);
        Some(counter.commits.last().map_or(0, |commit| commit.change.value))
    }
}

/// The history and its clock.
#[derive(Clone)]
pub(super) struct Journal {
    history: Arc<Mutex<History>>,
    clock: Arc<Recorder>,
}

/// The running store and clients. Dropping it stops them.
pub(super) struct Counters {
    journal: Journal,
    path: PathBuf,
    _store: JoinSet<Infallible>,
    clients: JoinSet<Infallible>,
    check: Box<Check>,
    /// The name of an update in the report.
    kind: &'static str,
}

type Check = dyn Fn(&History, &mut Record);

impl Counters {
    /// Starts the store.
    fn start(setup: &Setup, workload: &str, kind: &'static str, check: Box<Check>) -> Result<Self> {
        let _runtime = setup.runtime.enter();
        let journal = Journal {
            history: Arc::default(),
            clock: Arc::clone(&setup.recorder),
        };
        let socket = fleet::socket(setup, workload);
        let folder = socket.with_file_name("");
        std::fs::create_dir_all(&folder).map_err(Error::file(&folder))?;
        let listener = UnixListener::bind(&socket).map_err(Error::file(&socket))?;
        let mut store = JoinSet::new();
        store.spawn(journal.clone().serve_store(listener));
        Ok(Self {
            journal,
            path: setup.out.join(format!("{workload}-counters.json")),
            _store: store,
            clients: JoinSet::new(),
            check,
            kind,
        })
    }

    /// Starts the store and the clients of the agents workload.
    pub(super) fn through_agents(setup: &Setup, peers: &[Peer]) -> Result<Self> {
        let check = |history: &History, record: &mut Record| check::check("agents", history, &MODES, record);
        let mut counters = Self::start(setup, "agents", "update through an agent", Box::new(check))?;
        counters.start_clients(setup, peers, PATIENCE, OVERLAP_AFTER);
        Ok(counters)
    }

    /// Starts one client for each agent and each key of its service.
    fn start_clients(&mut self, setup: &Setup, peers: &[Peer], patience: Duration, overlap_after: Duration) {
        for peer in peers {
            if let Program::Agent { listen, .. } = &peer.program {
                for key in super::keys(peer.service) {
                    let client = self.journal.clone().run_client(
                        key,
                        peer.name.clone(),
                        listen.clone(),
                        patience,
                        overlap_after,
                    );
                    self.clients.spawn_on(client, &setup.runtime);
                }
            }
        }
    }

    pub(super) fn journal(&self) -> Journal {
        self.journal.clone()
    }

    /// Returns true if the run has done enough to count.
    pub(super) fn is_covered(&self) -> bool {
        let mut record = Record::default();
        (self.check)(&self.journal.history.lock(), &mut record);
        record.missing.is_empty()
    }

    /// Returns the key and the time of each response with a new value.
    pub(super) fn successes(&self) -> Vec<(String, u64)> {
        let history = self.journal.history.lock();
        let answered = history
            .updates
            .iter()
            .filter(|update| matches!(update.reply, Reply::Value(_)));
        answered.map(|update| (update.key.clone(), update.ended_us)).collect()
    }

    /// Returns the updates that failed. A client that left at once saw no failure.
    pub(super) fn failures(&self) -> Vec<Gap> {
        let history = self.journal.history.lock();
        let failed = history.updates.iter().filter(|update| match update.reply {
            Reply::Value(_) => false,
            Reply::Unknown => update.ended_us - update.began_us > 2 * IMPATIENCE_MS_MAX * 1_000,
            Reply::Status(_) | Reply::NoRoom | Reply::NotSent | Reply::Cut => true,
        });
        failed
            .map(|update| truth::gap(&update.key, update.began_us, update.ended_us, false))
            .collect()
    }

    /// Checks the history, and saves it.
    pub(super) fn finish(&self, record: &mut Record) -> Result<()> {
        let history = self.journal.history.lock();
        (self.check)(&history, record);
        record.requests.extend(history.updates.iter().map(|update| Request {
            kind: self.kind,
            began_us: update.began_us,
            ended_us: update.ended_us,
            outcome: update.reply.outcome().unwrap_or(Outcome::Unknown),
        }));
        let json = serde_json::to_vec(&*history).map_err(io::Error::from);
        let saved = json.and_then(|json| std::fs::write(&self.path, json));
        saved.map_err(Error::file(&self.path))
    }
}

impl Journal {
    async fn serve_store(self, listener: UnixListener) -> Infallible {
        loop {
            // A call fails if its service is killed. If all calls fail, the keys stay unserved.
            if let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(self.clone().serve_call(stream));
            }
        }
    }

    async fn serve_call(self, mut stream: UnixStream) -> io::Result<()> {
        let mut line = String::new();
        BufReader::new(&mut stream).read_line(&mut line).await?;
        let value = match serde_json::from_str(&line)? {
            Message::Call(call) => self.history.lock().apply(call, self.clock.now_us()),
            Message::Calls { calls } => {
                let mut history = self.history.lock();
                let at_us = self.clock.now_us();
                calls.into_iter().fold(None, |_, call| history.apply(call, at_us))
            }
            Message::Arrival { update, process } => {
                let at_us = self.clock.now_us();
                self.history.lock().arrivals.insert(update, Arrival { process, at_us });
                None
            }
            Message::Run { run } => {
                self.note_run(run);
                None
            }
            Message::Stop { stop } => {
                self.note_stop(stop);
                None
            }
        };
        stream.write_all(&serde_json::to_vec(&value)?).await
    }

    /// Sends one update after another, and never repeats one.
    async fn run_client(
        self,
        key: String,
        entry: String,
        address: String,
        patience: Duration,
        overlap_after: Duration,
    ) -> Infallible {
        let mut updates = JoinSet::new();
        loop {
            sleep(Duration::from_millis(rand::random_range(0..PAUSE_MS_MAX))).await;
            let patience = match rand::random_ratio(1, LEAVES_ONE_IN) {
                true => Duration::from_millis(rand::random_range(0..IMPATIENCE_MS_MAX)),
                false => patience,
            };
            while updates.try_join_next().is_some() {}
            let (journal, key, entry, address) = (self.clone(), key.clone(), entry.clone(), address.clone());
            updates.spawn(async move { journal.update(&key, &entry, &address, patience).await });
            drop(timeout(overlap_after, updates.join_next()).await);
        }
    }

    /// Sends one update, and records it. If the future is dropped, its reply stays unknown.
    async fn update(&self, key: &str, entry: &str, address: &str, patience: Duration) -> Reply {
        self.send_update(self.begin_update(key, entry), address, patience, 0)
            .await
    }

    /// Records an update that is about to be sent. Returns its index.
    fn begin_update(&self, key: &str, entry: &str) -> usize {
        let began_us = self.clock.now_us();
        let updates = &mut self.history.lock().updates;
        updates.push(Update {
            key: key.to_owned(),
            entry: entry.to_owned(),
            began_us,
            ended_us: began_us,
            reply: Reply::Unknown,
        });
        updates.len() - 1
    }

    /// Sends an update, and records its reply. The service of an agent takes `delay_us` longer for it.
    async fn send_update(&self, index: usize, address: &str, patience: Duration, delay_us: u64) -> Reply {
        let key = self.history.lock().updates[index].key.clone();
        let sent_us = machine_time_us();
        let headers = format!("Key: {key}\r\nUpdate: {index}\r\nSent-Us: {sent_us}\r\nDelay-Us: {delay_us}");
        let reply = timeout(patience, send(address, "POST /increment", &headers)).await;
        let update = &mut self.history.lock().updates[index];
        update.ended_us = self.clock.now_us();
        update.reply = reply.map_or(Reply::Unknown, |reply| reply.unwrap_or(Reply::Cut));
        update.reply
    }
}

/// Returns `None` if the response is incomplete.
async fn send(address: &str, method_and_path: &str, headers: &str) -> Option<Reply> {
    let Ok(mut stream) = TcpStream::connect(address).await else {
        return Some(Reply::NotSent);
    };
    let request = format!(
        "{method_and_path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: 0\r\n{headers}\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;
    Reply::parse(&response)
}
