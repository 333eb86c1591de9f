//! Breadth-first search over all interleavings, so every counterexample is a shortest one.

use std::collections::{HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use meshkit_replication::fencing::Bid;
use statemachine::{Epoch, Term};

use super::protocol::{Model, Rule, Step};
use super::state::{Flaw, Party, Site, State, Unit, Voters};

/// The most states of one search, which then needs about 2 GB.
const STATES_MAX: usize = 20_000_000;
/// The rounds of undisturbed work after which a cluster has to serve again.
const ROUNDS_MAX: usize = 12;

#[derive(Debug)]
pub struct Counterexample {
    pub flaw: Flaw,
    pub trace: Vec<Step>,
}

fn fingerprint(state: &State) -> u64 {
    let mut hasher = DefaultHasher::new();
    state.hash(&mut hasher);
    hasher.finish()
}

impl Model {
    /// Visits every reachable state and returns their number.
    pub fn check(&self) -> Result<usize, Counterexample> {
        let (start, steps) = (self.start(), self.steps());
        let mut visited = HashSet::from([fingerprint(&start)]);
        let mut parents = vec![(0, 0)];
        let mut queue = VecDeque::from([(start, 0)]);
        while let Some((state, index)) = queue.pop_front() {
            if let Some(flaw) = self.flaw(&state) {
                let path = std::iter::successors(Some(index), |index| Some(parents[*index].0));
                let mut trace: Vec<Step> = path
                    .take_while(|index| *index != 0)
                    .map(|index| steps[parents[index].1])
                    .collect();
                trace.reverse();
                return Err(Counterexample { flaw, trace });
            }
            let mut next = state.clone();
            for (number, step) in steps.iter().enumerate() {
                if self.take(&mut next, *step).is_some() && next != state {
                    let reached = std::mem::replace(&mut next, state.clone());
                    if visited.insert(fingerprint(&reached)) {
                        queue.push_back((reached, parents.len()));
                        parents.push((index, number));
                    }
                }
            }
            assert!(visited.len() < STATES_MAX, "too many states: {self:?}");
        }
        Ok(visited.len())
    }

    fn parties(&self) -> usize {
        self.clusters + self.witnesses
    }

    fn start(&self) -> State {
        let term = Term {
            epoch: Epoch(1),
            turn: 0,
        };
        let voters = Voters {
            current: self.voters,
            next: None,
        };
        let log = vec![
            Unit::Timeline {
                term,
                active: 0,
                clean: false,
            },
            Unit::Voters(voters),
        ];
        State {
            sites: vec![Site::new(log); self.parties()],
            left: self.budget,
            minted: vec![term],
            written: None,
            flaw: None,
        }
    }

    fn steps(&self) -> Vec<Step> {
        let mut steps = vec![Step::Tick];
        steps.extend((0..self.parties()).map(Step::Restart));
        steps.extend((self.clusters..self.parties()).map(Step::Replace));
        for cluster in 0..self.clusters {
            let local = [
                Step::Fence,
                Step::Write,
                Step::Freeze,
                Step::Lift,
                Step::Commit,
                Step::ChangeVoters,
                Step::SettleVoters,
            ];
            steps.extend(local.map(|step| step(cluster)));
            steps.extend([false, true].map(|loses_end| Step::Recover { cluster, loses_end }));
            for other in (0..self.parties()).filter(|other| *other != cluster) {
                steps.extend([Step::Report, Step::Renew, Step::RequestVote].map(|step| step(cluster, other)));
                steps.extend([Bid::Seize, Bid::Reclaim].map(|bid| Step::Campaign(cluster, bid, 1 << other)));
                if other < self.clusters {
                    let mutual = [
                        Step::Follow,
                        Step::Unfence,
                        Step::HandOver,
                        Step::RenewWithDeposedLeader,
                    ];
                    steps.extend(mutual.map(|step| step(cluster, other)));
                } else {
                    steps.push(Step::Report(other, cluster));
                }
            }
        }
        steps
    }

    fn flaw(&self, state: &State) -> Option<Flaw> {
        let lease_flaw = || state.lease_flaw().filter(|_| self.voters != 0);
        let networks: &[&[(Party, Party)]] = match (self.checks_liveness, self.witnesses) {
            (false, _) => &[],
            (true, 0) => &[&[(0, 1)]],
            (true, _) => &[&[(0, 1)], &[(0, 2)], &[(1, 2)], &[(0, 2), (1, 2)]],
        };
        let stuck = || networks.iter().any(|links| !self.serves_again(state.clone(), links));
        state
            .flaw
            .or_else(lease_flaw)
            .or_else(|| stuck().then_some(Flaw::NoClusterServesAgain))
    }

    /// Returns true if exactly one cluster serves again, over these links alone and without an operator.
    fn serves_again(&self, mut state: State, links: &[(Party, Party)]) -> bool {
        let pairs = links.iter().flat_map(|(a, b)| [(*a, *b), (*b, *a)]);
        let up: Vec<Party> = pairs
            .clone()
            .map(|pair| pair.0)
            .filter(|party| *party < self.clusters)
            .collect();
        // By design an operator decides if the newest active cluster is away, or the only log that names it.
        let heads = (0..self.clusters).map(|cluster| state.sites[cluster].head());
        let newest = heads.max_by_key(|head| head.term).unwrap();
        if !up.contains(&newest.active) || up.iter().all(|cluster| state.claim(*cluster).term != newest.term) {
            return true;
        }
        state.left.reclaim = u8::MAX;
        state.sites.iter_mut().for_each(|site| site.campaign = None);
        for _ in 0..ROUNDS_MAX {
            for (from, to) in pairs.clone().filter(|pair| pair.0 < self.clusters) {
                let mut steps = vec![
                    Step::Report(from, to),
                    Step::Report(to, from),
                    Step::Fence(from),
                    Step::Lift(from),
                ];
                let other = &state.sites[1 - from].log;
                let is_hand_over = matches!(other.last(), Some(Unit::Timeline { active, .. }) if *active == from);
                let carried = is_hand_over && up.len() == 2 && self.keeps(Rule::WitnessCarriesHandOver);
                steps.extend((to < self.clusters || carried).then_some(Step::Follow(from, 1 - from)));
                if state.sites[to]
                    .ballot
                    .pre_vote(&state.claim(from), Bid::Reclaim, super::state::NOW)
                    .is_ok()
                {
                    steps.extend([
                        Step::Campaign(from, Bid::Reclaim, 1 << to),
                        Step::RequestVote(from, to),
                        Step::Commit(from),
                    ]);
                }
                for step in steps.into_iter().chain([Step::Renew(from, to)]) {
                    self.take(&mut state, step);
                }
            }
            if up.iter().filter(|cluster| state.serves(**cluster)).count() == 1 {
                return true;
            }
            self.take(&mut state, Step::Tick);
        }
        false
    }
}
