//! The steps of the protocol. Every promise and every vote is decided by the product's `Ballot`.

use std::time::Duration;

use meshkit_replication::fencing::{Ballot, Bid, Claim, LEASE, VoterHardState};
use statemachine::{Epoch, Term, next_epoch};

use super::state::{Budget, Campaign, Fence, Flaw, NOW, PARTIES_MAX, Parties, Party, State, Unit, Voters, has};

/// A rule that can be left out, by skipping a step or by giving the ballot a wrong input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    PromiseOutlastsLease,
    CandidateVotesForItself,
    QuietAfterRestart,
    LeadershipConfirmed,
    ActiveReclaims,
    OnlyNewestTermReclaims,
    PromiseNeedsStoredEpoch,
    SeizeIsConditional,
    HandOverKeepsEpoch,
    HandOverNeedsFreeze,
    WitnessCarriesHandOver,
    PassiveExportsTail,
    RecoveredClusterIsFenced,
    LostStateIsRelearned,
    SettleNeedsMajorities,
    StaleVotersAreRefused,
}

/// One atomic step. The first party acts. A lost or late message is a step that is taken never or late.
#[derive(Debug, Clone, Copy)]
pub enum Step {
    Tick,
    Report(Party, Party),
    Renew(Party, Party),
    RenewWithDeposedLeader(Party, Party),
    Fence(Party),
    Follow(Party, Party),
    Unfence(Party, Party),
    Write(Party),
    Freeze(Party),
    Lift(Party),
    HandOver(Party, Party),
    Campaign(Party, Bid, Parties),
    RequestVote(Party, Party),
    Commit(Party),
    ChangeVoters(Party),
    SettleVoters(Party),
    Restart(Party),
    Recover { cluster: Party, loses_end: bool },
    Replace(Party),
}

#[derive(Debug, Clone, Copy)]
pub struct Model {
    pub clusters: usize,
    pub witnesses: usize,
    pub voters: Parties,
    /// The voters that a change leads to.
    pub wanted: Parties,
    pub tick_s: u8,
    pub budget: Budget,
    pub checks_liveness: bool,
    pub without: Option<Rule>,
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

fn spend(left: &mut u8) -> Option<()> {
    *left = left.checked_sub(1)?;
    Some(())
}

fn first_term(epoch: Epoch) -> Term {
    Term { epoch, turn: 0 }
}

fn epoch_above(above: Epoch, cluster: Party) -> Epoch {
    next_epoch(above, cluster as u16 + 1)
}

fn mint(state: &mut State, cluster: Party, term: Term, active: Party, clean: bool) {
    match state.minted.binary_search(&term) {
        Ok(_) => state.flaw = Some(Flaw::TermUsedTwice),
        Err(_) if term < state.sites[cluster].head().term => state.flaw = Some(Flaw::TermGoesBack),
        Err(index) => state.minted.insert(index, term),
    }
    state.sites[cluster].append(Unit::Timeline { term, active, clean });
}

impl Model {
    pub fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// Takes a step. Returns `None`, with the state unchanged, if the step is not enabled.
    pub fn take(&self, state: &mut State, step: Step) -> Option<()> {
        match step {
            Step::Tick => self.tick(state),
            Step::Report(from, to) => self.report(state, from, to),
            Step::Renew(active, voter) => {
                require(state.is_active(active) && has(state.sites[active].head().voters.all(), voter))?;
                self.renew(state, active, active);
                self.report(state, active, voter);
                self.renew(state, active, voter);
            }
            Step::RenewWithDeposedLeader(active, voter) => {
                let (mut ballot, claim) = (state.sites[voter].deposed.clone()?, state.claim(active));
                require(state.is_active(active))?;
                ballot.renew(&claim, ballot.known.term.epoch, NOW).ok()?;
                self.renew(state, active, active);
                state.sites[active].lease[voter] = LEASE.as_secs() as u8;
            }
            Step::Fence(cluster) => {
                let term = state.sites[cluster].ballot.known.term;
                require(state.is_active(cluster) && term > state.claim(cluster).term)?;
                state.sites[cluster].fence = Some(Fence { term, recovered: false });
                state.sites[cluster].lease = [0; PARTIES_MAX];
            }
            Step::Follow(cluster, source) => self.follow(state, cluster, source)?,
            Step::Unfence(cluster, source) => {
                require(state.sites[cluster].fence?.term <= state.claim(source).term && state.serves(source))?;
                require(state.sites[cluster].log == state.sites[source].log)?;
                let site = &mut state.sites[cluster];
                (site.fence, site.ballot.informed, site.heard) = (None, true, 0);
            }
            Step::Write(cluster)
            | Step::Freeze(cluster)
            | Step::ChangeVoters(cluster)
            | Step::SettleVoters(cluster) => {
                self.command(state, cluster, step)?;
            }
            Step::Lift(cluster) => {
                require(state.is_active(cluster) && state.sites[cluster].head().frozen)?;
                state.sites[cluster].append(Unit::Lift);
            }
            Step::HandOver(from, to) => self.hand_over(state, from, to)?,
            Step::Campaign(cluster, bid, polled) => self.campaign(state, cluster, bid, polled)?,
            Step::RequestVote(candidate, voter) => self.request_vote(state, candidate, voter)?,
            Step::Commit(cluster) => self.commit(state, cluster)?,
            Step::Restart(party) => {
                spend(&mut state.left.crash)?;
                self.restart(state, party);
            }
            Step::Recover { cluster, loses_end } => self.recover(state, cluster, loses_end)?,
            Step::Replace(witness) => {
                spend(&mut state.left.replace)?;
                let informed = !self.keeps(Rule::LostStateIsRelearned);
                state.sites[witness].ballot = Ballot::start(VoterHardState::default(), informed, NOW);
            }
        }
        Some(())
    }

    fn tick(&self, state: &mut State) {
        let speed = if self.keeps(Rule::PromiseOutlastsLease) { 1 } else { 2 };
        let tick = Duration::from_secs(self.tick_s.into()) * speed;
        for site in &mut state.sites {
            site.lease = site.lease.map(|left| left.saturating_sub(self.tick_s));
            site.ballot.quiet_until = site.ballot.quiet_until.saturating_sub(tick);
            site.ballot.promise.take_if(|promise| {
                promise.until = promise.until.saturating_sub(tick);
                promise.until == NOW
            });
        }
    }

    fn report(&self, state: &mut State, from: Party, to: Party) {
        let Ballot { known, informed, .. } = state.sites[from].ballot;
        let site = &mut state.sites[to];
        site.ballot.learn(&known);
        if informed && !site.ballot.informed {
            site.heard |= 1 << from | 1 << to;
            let needed = if to < self.clusters {
                site.head().voters.all()
            } else {
                (1 << self.clusters) - 1
            };
            if needed & !site.heard == 0 {
                (site.ballot.informed, site.heard) = (true, 0);
            }
        }
    }

    fn renew(&self, state: &mut State, active: Party, voter: Party) {
        let (claim, is_witness) = (state.claim(active), voter >= self.clusters);
        let site = &mut state.sites[voter];
        let head = site.head();
        let stored = match site.fence {
            _ if is_witness || !self.keeps(Rule::PromiseNeedsStoredEpoch) => claim.term,
            Some(fence) => fence.term.max(head.term),
            None => head.term,
        };
        if site.ballot.renew(&claim, stored.epoch, NOW).is_ok() {
            let site = &mut state.sites[active];
            site.lease[voter] = LEASE.as_secs() as u8;
            let has_version = is_witness || head.version == claim.version;
            site.acknowledged |= u8::from(has_version && site.head().voters.next.is_some()) << voter;
        }
    }

    /// Commits a command that needs the lease.
    fn command(&self, state: &mut State, cluster: Party, step: Step) -> Option<()> {
        let head = state.sites[cluster].head();
        require(!head.frozen && state.serves(cluster))?;
        let site = &mut state.sites[cluster];
        let unit = match step {
            Step::Write(_) => {
                spend(&mut state.left.write)?;
                state.written.insert((Unit::Write(state.left.write), head.term)).0
            }
            Step::Freeze(_) => spend(&mut state.left.freeze).map(|()| Unit::Freeze)?,
            Step::ChangeVoters(_) => {
                require(head.voters.next.is_none() && head.voters.current != self.wanted)?;
                spend(&mut state.left.change)?;
                Unit::Voters(Voters {
                    next: Some(self.wanted),
                    ..head.voters
                })
            }
            _ => {
                let current = head.voters.next?;
                require(head.voters.accept(site.acknowledged) || !self.keeps(Rule::SettleNeedsMajorities))?;
                site.acknowledged = 0;
                Unit::Voters(Voters { current, next: None })
            }
        };
        site.append(unit);
        Some(())
    }

    /// Applies the source's next unit, or seeds the cluster again if the histories have diverged.
    fn follow(&self, state: &mut State, cluster: Party, source: Party) -> Option<()> {
        require(!state.is_active(cluster))?;
        let (own, log) = (&state.sites[cluster], &state.sites[source].log);
        if log.starts_with(&own.log) {
            let unit = *log.get(own.log.len())?;
            state.sites[cluster].append(unit);
            return Some(());
        }
        require(state.is_active(source) && state.claim(source).term >= own.head().term)?;
        let exports = own.fence.is_some() || self.keeps(Rule::PassiveExportsTail);
        let log = log.clone();
        let old = std::mem::replace(&mut state.sites[cluster].log, log);
        state.sites[cluster].observe_log();
        let is_gone = |unit| state.sites.iter().all(|site| !site.log.contains(unit));
        if !exports && old.iter().any(|unit| matches!(unit, Unit::Write(_)) && is_gone(unit)) {
            state.flaw = Some(Flaw::WriteWipedUnexported);
        }
        Some(())
    }

    fn hand_over(&self, state: &mut State, from: Party, to: Party) -> Option<()> {
        let (log, head) = (&state.sites[from].log, state.sites[from].head());
        require(state.is_active(from) && (head.frozen || !self.keeps(Rule::HandOverNeedsFreeze)))?;
        let (freeze, target) = (log.iter().rposition(|unit| *unit == Unit::Freeze)?, &state.sites[to]);
        require(target.fence.is_none() && target.log.starts_with(&log[..=freeze]))?;
        if log
            .iter()
            .any(|unit| matches!(unit, Unit::Write(_)) && !target.log.contains(unit))
        {
            state.flaw = Some(Flaw::HandOverLacksWrite);
        }
        let term = match self.keeps(Rule::HandOverKeepsEpoch) {
            true => Term {
                turn: head.term.turn + 1,
                ..head.term
            },
            false => first_term(epoch_above(head.term.epoch, to)),
        };
        mint(state, from, term, to, true);
        Some(())
    }

    /// Returns true if a takeover needs no vote of another party, and leaves the mesh under manual fencing.
    fn is_unilateral(&self, voters: Voters) -> bool {
        voters.current == 0 || (voters.current == 0b11 && voters.next.is_none())
    }

    /// Picks an epoch above those of the polled voters, and votes for it. The product's pre-vote only makes this rarer.
    fn campaign(&self, state: &mut State, cluster: Party, bid: Bid, polled: Parties) -> Option<()> {
        let left = if bid == Bid::Seize {
            state.left.promote
        } else {
            state.left.reclaim
        };
        require(left > 0 && state.is_active(cluster) == (bid == Bid::Reclaim))?;
        let polled = (0..state.sites.len()).filter(|party| has(polled, *party) || *party == cluster);
        let highest = polled
            .map(|party| state.sites[party].ballot.known.highest_epoch())
            .max()?;
        let (claim, epoch) = (state.claim(cluster), epoch_above(highest, cluster));
        require(bid == Bid::Seize || (highest > claim.term.epoch && self.keeps(Rule::ActiveReclaims)))?;
        let campaign = Campaign {
            bid,
            epoch,
            claim,
            votes: 1 << cluster,
        };
        match self.keeps(Rule::CandidateVotesForItself) {
            true => self.vote(state, &campaign, cluster)?,
            false => state.sites[cluster].ballot.pre_vote(&campaign.claim, bid, NOW).ok()?,
        }
        state.sites[cluster].campaign = Some(campaign);
        spend(if bid == Bid::Seize {
            &mut state.left.promote
        } else {
            &mut state.left.reclaim
        })
    }

    fn vote(&self, state: &mut State, campaign: &Campaign, voter: Party) -> Option<()> {
        let site = &mut state.sites[voter];
        let bid = if self.keeps(Rule::OnlyNewestTermReclaims) {
            campaign.bid
        } else {
            Bid::Seize
        };
        let mut claim: Claim<Party> = campaign.claim.clone();
        if bid != campaign.bid || !self.keeps(Rule::StaleVotersAreRefused) {
            claim.version = site.ballot.known.version;
        }
        site.ballot.vote(&claim, bid, campaign.epoch, NOW).ok()?;
        site.stored_vote = campaign.epoch;
        Some(())
    }

    fn request_vote(&self, state: &mut State, candidate: Party, voter: Party) -> Option<()> {
        let mut campaign = state.sites[candidate].campaign.clone()?;
        self.vote(state, &campaign, voter)?;
        campaign.votes |= 1 << voter;
        state.sites[candidate].campaign = Some(campaign);
        Some(())
    }

    /// Commits `Seize` or `Reclaim`, at any time after the votes: a proposal may commit after its proposer gave up.
    fn commit(&self, state: &mut State, cluster: Party) -> Option<()> {
        let Campaign {
            bid,
            epoch,
            claim,
            votes,
        } = state.sites[cluster].campaign.clone()?;
        let voters = state.sites[cluster].head().voters;
        let unilateral = bid == Bid::Seize && self.is_unilateral(voters);
        require(unilateral || voters.accept(votes))?;
        let site = &state.sites[cluster];
        let is_highest = epoch >= site.stored_vote && site.fence.is_none_or(|fence| epoch > fence.term.epoch);
        require((claim == state.claim(cluster) && is_highest) || !self.keeps(Rule::SeizeIsConditional))?;
        require(bid == Bid::Seize || state.is_active(cluster))?;
        mint(state, cluster, first_term(epoch), cluster, bid == Bid::Reclaim);
        let site = &mut state.sites[cluster];
        (site.campaign, site.fence) = (None, None);
        let has_no_spare = |set: Parties| set.count_ones() == 2;
        if bid == Bid::Seize && (has_no_spare(voters.current) || voters.next.is_some_and(has_no_spare)) {
            site.append(Unit::Voters(Voters::default()));
        }
        Some(())
    }

    /// Restarts a witness, or changes a cluster's leader.
    fn restart(&self, state: &mut State, party: Party) {
        let site = &mut state.sites[party];
        (site.lease, site.acknowledged, site.heard, site.campaign) = ([0; PARTIES_MAX], 0, 0, None);
        if party < self.clusters {
            site.deposed = (!self.keeps(Rule::LeadershipConfirmed)).then(|| site.ballot.clone().into());
            let known = VoterHardState {
                vote: site.stored_vote,
                ..VoterHardState::default()
            };
            site.ballot = Ballot::start(
                known,
                !site.is_recovered() || !self.keeps(Rule::LostStateIsRelearned),
                NOW,
            );
            site.observe_log();
        } else {
            site.ballot = Ballot::start(site.ballot.known, site.ballot.informed, NOW);
        }
        if !self.keeps(Rule::QuietAfterRestart) {
            site.ballot.quiet_until = NOW;
        }
    }

    /// Recovers a cluster from one node, which may lack the last unit and the vote.
    fn recover(&self, state: &mut State, cluster: Party, loses_end: bool) -> Option<()> {
        spend(&mut state.left.recover)?;
        let site = &mut state.sites[cluster];
        if loses_end {
            site.log.truncate((site.log.len() - 1).max(2));
            site.stored_vote = Epoch(0);
        }
        let term = site.head().term;
        site.fence = self
            .keeps(Rule::RecoveredClusterIsFenced)
            .then_some(Fence { term, recovered: true });
        if site.fence.is_none() {
            mint(
                state,
                cluster,
                first_term(epoch_above(term.epoch, cluster)),
                cluster,
                false,
            );
        }
        self.restart(state, cluster);
        Some(())
    }
}
