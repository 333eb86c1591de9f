//! The state behind [`Serving`](super::Serving): the shards that the peer owns or reads, by number and by hash.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use proto::v1::{HeartbeatRequest, obstacle::Kind};
use statemachine_rules::{is_planted, range::HashRange};
use tokio::{sync::watch, time::Instant};

use super::stops::Stops;
use crate::{
    clock::LeaseInstant,
    peer::{
        Claim, Hold, ReadClaim, Shard, ShardKey,
        claim::Holds,
        core::Core,
        event::Action,
        failures::Failures,
        meter::{
            Meters,
            ledger::{Account, Ledger},
        },
        obstacles::{Obstacles, Subject},
        range_map::RangeMap,
    },
    shards::Token,
};

#[derive(Default)]
pub(super) struct Table {
    pub(super) lease_until: Option<LeaseInstant>,
    /// [`Core::is_confirmed`] at the last event. The lease may have expired since.
    pub(super) is_confirmed: bool,
    pub(super) is_leaving: bool,
    /// [`Core::unbroken_epochs`] at the last event.
    pub(super) unbroken_epochs: Option<(u64, u64)>,
    /// The reason why the last heartbeat brought no lease.
    pub(super) renewal_failure: Option<String>,
    /// True once the peer grants no claims any more, whatever the core says.
    pub(super) is_closed: bool,
    pub(super) shards: BTreeMap<ShardKey, Entry>,
    by_hash: RangeMap<ShardKey>,
    /// The number of entries so far.
    generations: u64,
    pub(super) meters: Meters,
    pub(super) ledger: Mutex<Ledger>,
    /// Locked after `ledger`.
    pub(super) obstacles: Mutex<Obstacles>,
    pub(super) failures: Failures,
    pub(super) stops: Stops,
}

pub(super) struct Entry {
    pub(super) shard: Shard,
    /// `None` on a reader.
    token: Option<Token>,
    pub(super) has_affinity: bool,
    /// False while the program is still starting, resizing or beginning to follow the shard.
    pub(super) is_started: bool,
    /// True while the program reports that the start goes on after its callback.
    pub(super) is_warming_up: bool,
    pub(super) generation: u64,
    /// Has one receiver per [`Hold`].
    holds: watch::Sender<()>,
    /// The holds on the entries that this one replaced without waiting.
    inherited: Holds,
}

impl Entry {
    pub(super) fn is_reader(&self) -> bool {
        self.token.is_none()
    }

    /// Returns true if the shard can be claimed.
    pub(super) fn is_open(&self, is_confirmed: bool) -> bool {
        self.is_started && (is_confirmed || self.has_affinity)
    }

    pub(super) fn token(&self, is_confirmed: bool) -> Option<Token> {
        let token = self.token.or(is_planted("claim-on-reader").then(Token::default));
        token.filter(|_| self.is_open(is_confirmed))
    }

    /// The table's lock orders this with the shard's removal, so a stop sees every hold.
    pub(super) fn hold<C>(&self, claim: C) -> Hold<C> {
        let held = self.holds.subscribe();
        Hold { claim, held }
    }

    fn elastic_range(&self) -> Option<HashRange> {
        self.shard.is_elastic().then_some(self.shard.range)
    }
}

impl Table {
    /// Reads the clock, so that a process with late timers does not serve beyond its lease.
    pub(super) fn is_confirmed_now(&self) -> bool {
        let is_running = |until| LeaseInstant::now() < until || is_planted("lease-by-timer");
        self.is_confirmed && self.lease_until.is_some_and(is_running)
    }

    pub(super) fn entry_at(&self, namespace: &str, hash: u64) -> Option<&Entry> {
        self.shards.get(self.by_hash.get(namespace, hash)?)
    }

    pub(super) fn claim(&self, entry: &Entry, hash: Option<u64>) -> Option<Claim> {
        let believed = !self.is_confirmed_now();
        let token = entry.token(!believed).filter(|_| !self.is_closed)?;
        Some(Claim {
            shard: entry.shard.key.clone(),
            token,
            believed,
            range: entry.elastic_range(),
            hash,
        })
    }

    pub(super) fn claim_read(&self, entry: &Entry, hash: u64) -> Option<ReadClaim> {
        let believed = !self.is_confirmed_now();
        (entry.is_open(!believed) && !self.is_closed).then(|| ReadClaim {
            shard: entry.shard.key.clone(),
            is_reader: entry.is_reader(),
            believed,
            range: entry.elastic_range(),
            hash,
        })
    }

    pub(super) fn record(&self, namespace: &str, hash: u64, cost: u64, is_read: bool) {
        if let Some(shard) = self.by_hash.get(namespace, hash) {
            self.meters.record(shard, cost, Some(hash), is_read);
        }
    }

    fn shard_of<'a>(&'a self, account: &'a Account) -> Option<&'a ShardKey> {
        match account.hash {
            Some(hash) => self.by_hash.get(&account.shard.namespace, hash),
            None => Some(&account.shard),
        }
    }

    pub(super) fn charge(&self, account: &Account, cost: u64) {
        if let Some(shard) = self.shard_of(account) {
            self.meters.record(shard, cost, account.hash, account.is_read);
        }
    }

    /// Adds the load and the telemetry to a heartbeat.
    pub(super) fn fill_load(&self, request: &mut HeartbeatRequest, core: &Core) {
        let now = Instant::now();
        let (streams, seconds) = self.ledger.lock().streams(now);
        for stream in &streams {
            if let Some(shard) = self.shard_of(stream) {
                self.meters.count_stream(shard, seconds, stream.hash, stream.is_read);
            }
        }
        self.meters.fill(request, now, |shard| core.shard_epoch(shard));
        let mut ledger = self.ledger.lock();
        ledger.fill(request, now);
        ledger.review_backlog(&mut self.obstacles.lock(), now);
    }

    /// Reports an owned shard as starting until it is ready.
    pub(super) fn update_starting(&mut self, shard: &ShardKey) {
        let Some(entry) = self.shards.get(shard).filter(|entry| !entry.is_reader()) else {
            return;
        };
        let (obstacles, starting) = (self.obstacles.get_mut(), Subject::Shard(Kind::Starting, shard.clone()));
        obstacles.end(&Subject::Waiting(shard.clone()), Instant::now());
        match entry.is_started && !entry.is_warming_up {
            true => obstacles.end(&starting, Instant::now()),
            false => obstacles.begin(starting, Instant::now(), ""),
        }
    }

    /// Applies an action of the core. Returns the holds that its callback must wait for.
    pub(super) fn apply(&mut self, core: &Core, action: &Action, swaps: bool) -> Holds {
        match action {
            Action::Start { shard, token } => {
                if let Some(shard) = core.working_shard(shard) {
                    // A promoted reader may still serve reads.
                    let inherited = self.remove(&shard.key);
                    self.insert(core, shard, Some(*token), false, inherited);
                }
            }
            Action::Stop { .. } if is_planted("lingering-owner") => {}
            Action::Stop { shard, .. } => {
                self.failures.remove(shard);
                return self.remove(shard);
            }
            Action::Resize { old, new } => return self.resize(core, old, new, swaps),
            Action::Standby { shard, is_reader, .. } => match (self.shards.contains_key(&shard.key), is_reader) {
                (false, true) => self.insert(core, shard, None, false, Holds::default()),
                (true, false) => return self.remove(&shard.key),
                (false, false) | (true, true) => {}
            },
            Action::Beat { .. }
            | Action::Follow(_)
            | Action::Prepare { .. }
            | Action::Abandon { .. }
            | Action::Acknowledge(_) => {}
        }
        Holds::default()
    }

    fn resize(&mut self, core: &Core, old: &[(Shard, Token)], new: &[(Shard, Token)], swaps: bool) -> Holds {
        let is_started = |shard: &Shard| self.shards.get(&shard.key).is_some_and(|entry| entry.is_started);
        let is_swap = swaps && old.iter().all(|(shard, _)| is_started(shard));
        let mut holds = Holds::default();
        for (shard, _) in old {
            self.failures.remove(&shard.key);
            holds.extend(self.remove(&shard.key));
        }
        // A request on a parent may work on a key of any child, so the stop of each child waits for it.
        let inherited = if is_swap {
            std::mem::take(&mut holds)
        } else {
            Holds::default()
        };
        for (shard, token) in new {
            self.insert(core, shard, Some(*token), is_swap, inherited.clone());
        }
        holds
    }

    fn insert(&mut self, core: &Core, shard: &Shard, token: Option<Token>, is_started: bool, inherited: Holds) {
        self.generations += 1;
        let entry = Entry {
            shard: shard.clone(),
            token,
            has_affinity: core.is_affinity_shard(&shard.key),
            is_started,
            is_warming_up: false,
            generation: self.generations,
            holds: watch::Sender::new(()),
            inherited,
        };
        self.meters.start(shard, entry.is_reader(), Instant::now());
        self.by_hash.insert(shard.hashes(), shard.key.clone());
        self.shards.insert(shard.key.clone(), entry);
        self.update_starting(&shard.key);
    }

    /// Removes a shard, and returns the holds on it.
    fn remove(&mut self, shard: &ShardKey) -> Holds {
        let mut holds = Holds::default();
        if let Some(entry) = self.shards.remove(shard) {
            self.by_hash.remove_if(entry.shard.hashes(), |key| key == shard);
            self.meters.stop(shard);
            for kind in [Kind::Starting, Kind::Failing, Kind::Draining] {
                let subject = Subject::Shard(kind, shard.clone());
                self.obstacles.get_mut().end(&subject, Instant::now());
            }
            holds.extend(entry.inherited);
            holds.add(entry.holds);
        }
        holds
    }
}
