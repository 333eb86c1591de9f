//! The ownership workload: peers of both SDKs hold claims, and write to a store that records every token.
//!
//! Two services each have three processes of both SDKs, with different leases and with listeners that fail. An
//! operator keeps moving their shards, and a supervisor restarts them. [`check`] then looks for two owners of one key.
//!
//! In the agents workload, the peers are `mesh agent` processes. Clients increment counters in their services, and no
//! update may be lost.
//!
//! In the elastic workload, the operator also splits and merges shards. The SDKs' peers then serve such counters too, and
//! routers call them.
//!
//! In the habits workload, agents with default flags run services that behave like real servers. Their shards split and
//! merge, and their store checks tokens only where no agent can protect the data. `strikes` has its own faults.

pub mod check;
mod counters;
mod fleet;
mod habits;
mod mover;
mod peer;
mod per_key;
mod resizer;
pub mod store;
mod strikes;
mod truth;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use api_client::{Client, shards::shard_of};
use harness::{Mesh, Network, Running};
use proto::v1::{
    CreateNamespaceRequest,
    namespace::{HandOff, Policy},
};
use rand::rngs::StdRng;
use tokio::{sync::watch, task::JoinSet};

use self::{
    check::Expectations,
    counters::Counters,
    fleet::{Fleet, Launcher, MODES, Peer},
    mover::Operator,
    resizer::Resizes,
    store::{Store, Write},
    strikes::Strike,
    truth::StatusLog,
};
use crate::{
    Error, Result,
    error::Doing as _,
    fault::Fault,
    record::{Outcome, Record, Request},
    workload::{Fork, Members, Setup, Workload},
};

pub use peer::{PeerArguments, run_peer};

/// Number of shards of each service.
const SHARDS: u32 = 6;

/// The service whose namespace is elastic.
const ELASTIC: &str = "ranges";

/// Number of keys of that service: one for each of its first shards.
const ELASTIC_KEYS: u32 = 16;

/// Every shard must be served this soon after each fault. A dead owner is replaced after about 12 s.
const SERVED_WITHIN: Duration = Duration::from_secs(60);

/// Time limit for a new peer to serve a key. It may have to wait until the mover chooses it.
const OWNER_WITHIN: Duration = Duration::from_secs(180);

/// The peers of one host hand over and are started again after this many faults.
const REDEPLOY_AFTER: usize = 3;

/// A peer owns a key if it has served it this recently. Requests are much shorter.
const RECENT_US: u64 = 1_000_000;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the reason why this machine cannot run the workload, if there is one.
pub fn missing() -> Option<String> {
    fleet::python().err()
}

/// Starts the ownership workload.
///
/// # Errors
/// A namespace cannot be created, or a peer does not start.
pub fn start_peers(setup: &Setup, mesh: &Mesh) -> Result<Box<dyn Workload>> {
    start("ownership", setup, mesh, fleet::sdk_peers(), None, Vec::new())
}

/// Starts the agents workload.
///
/// # Errors
/// A namespace cannot be created, or the store or an agent does not start.
pub fn start_agents(setup: &Setup, mesh: &Mesh) -> Result<Box<dyn Workload>> {
    let agents = fleet::agents(setup, mesh, &MODES)?;
    let counters = Counters::through_agents(setup, &agents)?;
    start("agents", setup, mesh, agents, Some(counters), Vec::new())
}

/// Starts the habits workload.
///
/// # Errors
/// A namespace cannot be created, or the store or an agent does not start.
pub fn start_habits(setup: &Setup, mesh: &Mesh) -> Result<Box<dyn Workload>> {
    let modes = habits::draw(setup.seed);
    let agents = fleet::agents(setup, mesh, &modes)?;
    let resizes = Vec::from_iter(modes.iter().map(|mode| Arc::new(Resizes::of_agents(mode.service))));
    let counters = Counters::without_fencing(setup, &agents, modes)?;
    start("habits", setup, mesh, agents, Some(counters), resizes)
}

/// Starts the elastic workload, which has to make this many splits and merges.
///
/// # Errors
/// The namespace cannot be created, or the store or a peer does not start.
pub fn start_elastic(setup: &Setup, mesh: &Mesh, resizes: u32) -> Result<Box<dyn Workload>> {
    let peers = fleet::elastic_peers(setup, mesh)?;
    let counters = Counters::for_routers(setup, &peers)?;
    start(
        "elastic",
        setup,
        mesh,
        peers,
        Some(counters),
        vec![Arc::new(Resizes::of_sdks(resizes))],
    )
}

/// Creates the services, starts their peers, and waits until each of them has served a key.
fn start(
    name: &'static str,
    setup: &Setup,
    mesh: &Mesh,
    peers: Vec<Peer>,
    counters: Option<Counters>,
    resizes: Vec<Arc<Resizes>>,
) -> Result<Box<dyn Workload>> {
    let client = setup.runtime.block_on(async { setup.cluster.client_at(0) })?;
    let services: BTreeSet<_> = peers.iter().map(|peer| peer.service).collect();
    let mut tokens = BTreeMap::new();
    for &service in &services {
        let replicas = u32::from(service == peers[0].service);
        let shards = if resizes.is_empty() { SHARDS } else { 0 };
        let overlaps = peers.iter().any(|peer| peer.service == service && peer.overlaps());
        let request = CreateNamespaceRequest {
            shards,
            replicas,
            policy: overlaps.then(|| Policy {
                hand_off: HandOff::Overlap.into(),
                ..Policy::default()
            }),
            ..CreateNamespaceRequest::default()
        };
        tokens.insert(service, create_service(setup, mesh, &client, service, request)?);
    }
    let path = setup.out.join(format!("{name}.jsonl"));
    let store = Store::create(&path, setup.recorder.now_us())?;
    let launcher = Launcher {
        setup: setup.clone(),
        tokens,
        socket: fleet::socket(setup, name),
        rust: std::env::current_exe()
            .map_err(|error| harness::Error::new(format!("cannot find this program: {error}")))?,
        python: fleet::python().map_err(harness::Error::new)?,
        store: path,
        starts: 0,
    };
    let fleet = Fleet::start(launcher, peers.clone())?;
    let (client, clients) = watch::channel(client);
    let operator = Operator {
        clients,
        is_quiet: Arc::default(),
    };
    let (mut tasks, statuses) = (JoinSet::new(), StatusLog::default());
    let polls = statuses.clone().poll(operator.clone(), Arc::clone(&setup.recorder));
    tasks.spawn_on(polls, &setup.runtime);
    tasks.spawn_on(operator.clone().move_shards(peers, setup.seed), &setup.runtime);
    for resizes in &resizes {
        tasks.spawn_on(
            operator.clone().resize_shards(Arc::clone(resizes), setup.seed),
            &setup.runtime,
        );
    }
    let mut workload = Ownership {
        name,
        counters,
        resizes,
        keys: services.iter().copied().flat_map(keys).collect(),
        store: RefCell::new(store),
        fleet,
        operator: tasks,
        is_quiet: operator.is_quiet,
        client,
        statuses,
        faults: 0,
    };
    workload.wait_owners(workload.fleet.names(|_| true))?;
    if let Some(counters) = workload.counters.as_mut().filter(|_| services.contains(ELASTIC)) {
        counters.start_router(setup)?;
    }
    Ok(Box::new(workload))
}

/// Creates a service's exclusive namespace, which is elastic if `shape` has no shards. Returns the file of its token.
fn create_service(
    setup: &Setup,
    mesh: &Mesh,
    client: &Client,
    service: &str,
    shape: CreateNamespaceRequest,
) -> Result<PathBuf> {
    let creating = client.create_namespace(CreateNamespaceRequest {
        id: service.to_owned(),
        service: service.to_owned(),
        reason: "the ownership workload".to_owned(),
        ..shape
    });
    setup.runtime.block_on(creating).doing("creating a namespace")?;
    let path = setup.scratch.join(format!("{service}.jwt"));
    match std::fs::write(&path, mesh.service_token(service)?) {
        Ok(()) => Ok(path),
        Err(error) => Err(Error::File { path, error }),
    }
}

/// Returns one key of each shard that a service begins with.
fn keys(service: &str) -> impl Iterator<Item = String> {
    let count = if service == ELASTIC { ELASTIC_KEYS } else { SHARDS };
    (0..count).filter_map(move |shard| {
        let mut keys = (0..u32::MAX).map(|number| format!("{service}/{shard}/{number}"));
        keys.find(|key| shard_of(key.as_bytes(), count) == shard)
    })
}

struct Ownership {
    name: &'static str,
    /// The clients and the store, if the peers serve counters.
    counters: Option<Counters>,
    /// The splits and merges of each elastic namespace.
    resizes: Vec<Arc<Resizes>>,
    keys: Vec<String>,
    store: RefCell<Store>,
    fleet: Fleet,
    operator: JoinSet<Infallible>,
    /// Suspends the operator.
    is_quiet: Arc<AtomicBool>,
    /// The operator's client.
    client: watch::Sender<Client>,
    statuses: StatusLog,
    /// Number of faults so far.
    faults: usize,
}

/// Returns the writes whose claims were asked for at or after a time.
fn since(writes: &[Write], time_us: u64) -> impl Iterator<Item = &Write> {
    // The writes are nearly in order of time, and a poll must not scan the whole run.
    let newest = writes.iter().rev().take(1_000);
    newest.filter(move |write| write.asked_us >= time_us)
}

impl Ownership {
    fn now_us(&self) -> u64 {
        self.fleet.launcher.setup.recorder.now_us()
    }

    /// Supervises the peers of all hosts but `except`, until `suffices` accepts the claims since this call. Returns false
    /// after `within`.
    fn wait(
        &mut self,
        except: Option<usize>,
        within: Duration,
        mut suffices: impl FnMut(&[&Write]) -> bool,
    ) -> Result<bool> {
        let (start, start_us) = (Instant::now(), self.now_us());
        while start.elapsed() < within {
            self.fleet.supervise(except)?;
            if suffices(&since(self.store.get_mut().read()?, start_us).collect::<Vec<_>>()) {
                return Ok(true);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(false)
    }

    /// Waits until the peers of other hosts than `except` have served every key. Returns false after `within`.
    fn wait_served(&mut self, except: Option<usize>, within: Duration) -> Result<bool> {
        let (count, names) = (self.keys.len(), self.fleet.names(|host| Some(host) != except));
        self.wait(except, within, |writes| {
            let others = writes.iter().filter(|write| names.contains(&write.peer));
            let usual = others.filter(|write| !per_key::is_rare(&write.key));
            usual.map(|write| &write.key).collect::<BTreeSet<_>>().len() == count
        })
    }

    fn wait_all_served(&mut self, within: Duration) -> Result<()> {
        in_time(self.wait_served(None, within)?, "every key to be served", within)
    }

    /// Returns the keys of the services with the hand-off `overlap`.
    fn overlapping_keys(&self) -> BTreeSet<String> {
        let peers = self.fleet.peers.iter().filter(|peer| peer.overlaps());
        peers.flat_map(|peer| keys(peer.service)).collect()
    }

    /// Waits until each of these peers has served a key.
    fn wait_owners(&mut self, mut names: Vec<String>) -> Result<()> {
        let have_served = self.wait(None, OWNER_WITHIN, |writes| {
            names.retain(|name| writes.iter().all(|write| write.peer != *name));
            names.is_empty()
        })?;
        in_time(
            have_served,
            &format!("{} to serve a key; see the logs", names.join(", ")),
            OWNER_WITHIN,
        )
    }
}

fn in_time(has_happened: bool, what: &str, within: Duration) -> Result<()> {
    has_happened.then_some(()).ok_or_else(|| Error::timeout(what, within))
}

impl Workload for Ownership {
    fn wait_progress(&mut self, within: Duration) -> Result<()> {
        self.wait_all_served(within.min(SERVED_WITHIN))?;
        self.faults += 1;
        if self.faults.is_multiple_of(REDEPLOY_AFTER) {
            let hosts = self.fleet.hosts();
            let host = hosts[self.faults / REDEPLOY_AFTER % hosts.len()];
            self.fleet.redeploy(host)?;
            self.wait_owners(self.fleet.names(|other| other == host))?;
        }
        Ok(())
    }

    fn members(&mut self) -> Option<&mut dyn Members> {
        Some(self)
    }

    fn inject(&mut self, fault: Fault, network: &Network, rng: &mut StdRng) -> Option<Result<String>> {
        self.fleet.peers[0].habits()?;
        let journal = self.counters.as_ref()?.journal();
        Some(Strike::new(self, journal, rng).inject(fault, network))
    }

    fn needs_more_faults(&self) -> bool {
        self.resizes.iter().any(|resizes| resizes.is_pending())
    }

    fn set_quiet(&mut self, is_quiet: bool) {
        self.is_quiet.store(is_quiet, Ordering::Relaxed);
    }

    fn after_fork(&mut self, fork: &Fork) -> Result<()> {
        let setup = &mut self.fleet.launcher.setup;
        setup.cluster = fork.cluster.clone();
        let client = setup.runtime.block_on(async { fork.cluster.client_at(0) })?;
        self.client.send_replace(client);
        Ok(())
    }

    fn finish(mut self: Box<Self>, record: &mut Record) -> Result<()> {
        let mut counters = self.counters.take();
        // A short run may need more moves. The check reports what is still missing.
        let covered = self.wait(None, SERVED_WITHIN, |_| {
            counters.as_ref().is_none_or(Counters::is_covered)
        });
        self.operator.abort_all();
        let healed_us = self.now_us();
        // The check reports the keys that stay unserved.
        let waited = self.wait_served(None, SERVED_WITHIN);
        let expected = Expectations {
            workload: self.name,
            keys: &self.keys,
            overlapping: &self.overlapping_keys(),
            peers: &self.fleet.names(|_| true),
            healed_us,
            ended_us: self.now_us(),
        };
        let writes = self.store.get_mut().read()?;
        check::check(writes, &expected, record);
        let successes = counters.as_ref().map(Counters::successes).unwrap_or_default();
        let mut gaps = truth::gaps(writes, &successes, &expected);
        let mut returns_us = Vec::new();
        if let Some(counters) = &counters {
            let journal = counters.journal();
            returns_us = journal.returns_us();
            for gap in &mut gaps {
                gap.must_be_reported &= !journal.is_intended(gap);
            }
            // The calls of a rare key are too far apart to show the length of an outage.
            let failures = counters.failures().into_iter();
            gaps.extend(failures.filter(|gap| !per_key::is_rare(&gap.key)));
        }
        let (setup, client) = (&self.fleet.launcher.setup, self.client.borrow().clone());
        let explained = self
            .statuses
            .check(gaps, &returns_us, self.name, setup, &client, record);
        let (name, exits) = (self.name, self.fleet.exits);
        if exits > 0 {
            record.checked.push(format!(
                "{name}: {exits} peers exited by themselves, and were restarted"
            ));
        }
        self.resizes.iter().for_each(|resizes| resizes.report(name, record));
        let mut stopped = Ok(());
        if let Some(counters) = counters.as_mut().filter(|_| self.fleet.peers[0].habits().is_some()) {
            // Some services save only when they stop.
            counters.stop_clients();
            stopped = self.fleet.stop();
            counters.excuse_unsaved(&self.fleet.killed_unsaved);
            habits::check_exits(&self.fleet.exit_statuses, record);
        }
        match counters {
            Some(counters) => counters.finish(record)?,
            None => record.requests.extend(writes.iter().map(|write| Request {
                kind: "held claim",
                began_us: write.asked_us,
                ended_us: write.written_us,
                outcome: Outcome::Served,
            })),
        }
        covered.and(waited).and(stopped).and(explained)
    }
}

impl Members for Ownership {
    fn owners(&self) -> Vec<usize> {
        let mut store = self.store.borrow_mut();
        // The next wait reports an unreadable store.
        let writes = store.read().unwrap_or_default();
        let recent: BTreeSet<_> = since(writes, self.now_us().saturating_sub(RECENT_US))
            .map(|write| &write.peer)
            .collect();
        let idle = self.fleet.peers.iter().filter(|peer| !recent.contains(&peer.name));
        let mut hosts = self.fleet.hosts();
        idle.for_each(|peer| hosts.retain(|host| *host != peer.host));
        hosts
    }

    fn processes(&mut self, host: usize) -> Vec<&mut Running> {
        self.fleet.processes(host)
    }

    fn restart(&mut self, host: usize) -> Result<()> {
        self.fleet.restart(host)
    }

    fn wait_replaced(&mut self, host: usize, within: Duration) -> Result<()> {
        let what = format!("other peers to serve the keys of host {host}");
        in_time(self.wait_served(Some(host), within)?, &what, within)
    }
}
