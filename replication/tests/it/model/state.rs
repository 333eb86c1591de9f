//! The model's state and its safety invariants.

use std::time::Duration;

use meshkit_replication::fencing::{Ballot, Bid, Claim, VoterHardState};
use statemachine::{Epoch, Revision, Term, record::VoterVersion};

/// A cluster or a witness. Clusters come first.
pub type Party = usize;
/// A set of parties, one bit each.
pub type Parties = u8;

pub const PARTIES_MAX: usize = 4;
/// The time of every step. A tick moves all deadlines closer instead of moving the clock.
pub const NOW: Duration = Duration::ZERO;

pub fn has(set: Parties, party: Party) -> bool {
    set & (1 << party) != 0
}

/// An empty set stands for manual fencing, which needs no majority.
fn is_majority(agreed: Parties, set: Parties) -> bool {
    set == 0 || (agreed & set).count_ones() * 2 > set.count_ones()
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Voters {
    pub current: Parties,
    pub next: Option<Parties>,
}

impl Voters {
    pub fn all(self) -> Parties {
        self.current | self.next.unwrap_or(0)
    }

    pub fn accept(self, agreed: Parties) -> bool {
        is_majority(agreed, self.current) && self.next.is_none_or(|next| is_majority(agreed, next))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Unit {
    Timeline { term: Term, active: Party, clean: bool },
    Voters(Voters),
    Write(u8),
    Freeze,
    Lift,
}

/// The mesh state that a log amounts to.
#[derive(Default)]
pub struct Head {
    pub term: Term,
    pub active: Party,
    pub last_cut: Epoch,
    pub frozen: bool,
    pub voters: Voters,
    pub version: VoterVersion,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Fence {
    pub term: Term,
    pub recovered: bool,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Campaign {
    pub bid: Bid,
    pub epoch: Epoch,
    pub claim: Claim<Party>,
    pub votes: Parties,
}

/// A party. A witness uses only `ballot` and `heard`.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Site {
    pub log: Vec<Unit>,
    pub fence: Option<Fence>,
    pub stored_vote: Epoch,
    pub ballot: Ballot<Party>,
    /// The parties that have reported to it while it is uninformed.
    pub heard: Parties,
    /// The seconds for which each voter's promise still counts towards its lease.
    pub lease: [u8; PARTIES_MAX],
    /// The voters that have stored its pending voter change.
    pub acknowledged: Parties,
    pub campaign: Option<Campaign>,
    /// The ballot of a deposed leader that still responds.
    pub deposed: Option<Box<Ballot<Party>>>,
}

impl Site {
    pub fn new(log: Vec<Unit>) -> Self {
        let mut site = Self {
            log,
            fence: None,
            stored_vote: Epoch(0),
            ballot: Ballot::start(VoterHardState::default(), true, NOW),
            heard: 0,
            lease: [0; PARTIES_MAX],
            acknowledged: 0,
            campaign: None,
            deposed: None,
        };
        site.ballot.quiet_until = NOW;
        site.observe_log();
        site
    }

    pub fn head(&self) -> Head {
        let mut head = Head::default();
        for (unit, revision) in self.log.iter().zip(1..) {
            match *unit {
                Unit::Timeline { term, active, clean } => {
                    (head.term, head.active, head.frozen) = (term, active, false);
                    head.version = if term.turn == 0 {
                        (term, Revision(revision))
                    } else {
                        head.version
                    };
                    head.last_cut = if clean { head.last_cut } else { term.epoch };
                }
                Unit::Voters(voters) => (head.voters, head.version) = (voters, (head.term, Revision(revision))),
                Unit::Freeze => head.frozen = true,
                Unit::Lift => head.frozen = false,
                Unit::Write(_) => {}
            }
        }
        head
    }

    pub fn append(&mut self, unit: Unit) {
        if matches!(unit, Unit::Timeline { .. }) {
            (self.lease, self.acknowledged) = ([0; PARTIES_MAX], 0);
        }
        self.log.push(unit);
        self.observe_log();
    }

    pub fn observe_log(&mut self) {
        let head = self.head();
        self.ballot.observe(head.term, head.version);
        if let Some(fence) = self.fence {
            self.ballot.observe(fence.term, head.version);
        }
    }

    pub fn is_recovered(&self) -> bool {
        self.fence.is_some_and(|fence| fence.recovered)
    }

    pub fn promised_by(&self) -> Parties {
        (0..PARTIES_MAX)
            .map(|voter| u8::from(self.lease[voter] > 0) << voter)
            .sum()
    }
}

/// The number of times that each kind of event may still happen.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Budget {
    pub write: u8,
    pub freeze: u8,
    pub promote: u8,
    pub reclaim: u8,
    pub crash: u8,
    pub recover: u8,
    pub replace: u8,
    pub change: u8,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub struct State {
    pub sites: Vec<Site>,
    pub left: Budget,
    /// The terms of all timelines ever begun, in order.
    pub minted: Vec<Term>,
    /// The last acknowledged write.
    pub written: Option<(Unit, Term)>,
    /// A violation that a step has noticed.
    pub flaw: Option<Flaw>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Flaw {
    TwoClustersServe,
    ServesReplacedHistory,
    TermUsedTwice,
    TermGoesBack,
    HandOverLacksWrite,
    WriteWipedUnexported,
    NoClusterServesAgain,
}

impl State {
    pub fn claim(&self, cluster: Party) -> Claim<Party> {
        let Head { term, version, .. } = self.sites[cluster].head();
        Claim { cluster, term, version }
    }

    pub fn is_active(&self, party: Party) -> bool {
        self.sites[party].fence.is_none() && self.sites[party].head().active == party
    }

    /// During a voter change a lease from the current set alone still counts, as it does in `raft::MeshLease`.
    pub fn serves(&self, party: Party) -> bool {
        let site = &self.sites[party];
        self.is_active(party) && is_majority(site.promised_by(), site.head().voters.current)
    }

    /// Checks the guarantees of lease fencing.
    pub fn lease_flaw(&self) -> Option<Flaw> {
        let mut serving = (0..self.sites.len()).filter(|party| self.serves(*party));
        let site = &self.sites[serving.next()?];
        if serving.next().is_some() {
            return Some(Flaw::TwoClustersServe);
        }
        // Only an emergency takeover with a higher epoch may lack an acknowledged write.
        let ((write, term), head) = (self.written?, site.head());
        (!site.log.contains(&write) && head.last_cut <= term.epoch).then_some(Flaw::ServesReplacedHistory)
    }
}
