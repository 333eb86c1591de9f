//! Probes the other members for reachability, round-trip time and vitals.
//!
//! Every node requests every other member's vitals once a second, with or without a leader. So each node knows which
//! members it can reach. A node that was removed, or whose data is a stale copy, learns why the others reject it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use statemachine::{NodeId, Revision};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::consensus::pace::{OwnPace, SLOW_MS};
use crate::consensus::raft::Raft;
use crate::net::NetError;
use crate::net::message::{Lane, Message, Vitals};
use crate::net::pace::Pace;
use crate::net::pool::Pool;
use crate::types::{Endpoint, TypeConfig};

/// Interval between probes of a member.
const PERIOD: Duration = Duration::from_secs(1);
/// Retry interval for a member that is unreachable or being rebuilt, and while this node is late. These may end at any moment.
const AGAIN_PERIOD: Duration = Duration::from_millis(200);
/// Maximum number of probes of such a member per [`PERIOD`].
const AGAIN_QUESTIONS: usize = 4;
/// Probe timeout. On timeout the connection is closed, because the network may have dropped it.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// A member counts as silent if its last response is older than this.
pub(crate) const SILENT_AFTER: Duration = Duration::from_millis(2_500);
/// A member that crawls may need several probes to respond again.
const PACE_VALID_FOR: Duration = Duration::from_secs(6);
/// Number of round-trip samples per member. A shorter round trip takes effect once half the samples show it.
const ROUND_TRIPS: usize = 7;

/// Probe results for one member.
#[derive(Clone, Debug, Default)]
struct Contact {
    voter: bool,
    answered: Option<Instant>,
    round_trips: VecDeque<Duration>,
    /// The member's last report. `None` before the first.
    vitals: Option<Vitals>,
    /// The member's delays, from that report.
    pace: Pace,
    /// This node's progress when it requested that report.
    reported_at: Progress,
    /// The error of the last probe, if it failed.
    error: Option<String>,
}

/// A node's term, its last applied log index, and its delays.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    term: u64,
    applied: Option<u64>,
    pace: Pace,
}

impl Progress {
    fn of(metrics: &RaftMetrics<TypeConfig>, pace: Pace) -> Self {
        Self {
            term: metrics.current_term,
            applied: metrics.last_applied.map(|id| id.index),
            pace,
        }
    }
}

impl Contact {
    /// Returns true if a silent member has probably recovered since its report: there was an election, or this leader
    /// has caught it up. `matched` is the last index that this leader has replicated to it.
    fn is_report_outdated(&self, term: u64, matched: Option<u64>) -> bool {
        let is_caught_up = matched.is_some() && matched >= self.reported_at.applied;
        !self.answers() && (term > self.reported_at.term || is_caught_up)
    }

    /// Returns true if the member reported that it has no mesh state yet.
    fn is_rebuilt(&self) -> bool {
        self.vitals.as_ref().is_some_and(|vitals| vitals.revision == 0)
    }

    /// Returns true if the member can vote, and was clearly faster than this node at the same moment. Disks that stall
    /// together would look different at different moments.
    fn is_faster_voter(&self) -> bool {
        let can_vote = |vitals: &Vitals| vitals.revision > 0 && vitals.corrupt.is_none();
        let has_vote = self.voter && self.answers() && self.vitals.as_ref().is_some_and(can_vote);
        has_vote && self.pace.outpaces(&self.reported_at.pace)
    }

    fn answers(&self) -> bool {
        self.answered.is_some_and(|at| at.elapsed() <= SILENT_AFTER)
    }

    /// Returns the median, which ignores a single slow response. Two consecutive slow responses raise the result,
    /// because latency may have grown.
    fn round_trip(&self) -> Option<Duration> {
        let mut sorted: Vec<Duration> = self.round_trips.iter().copied().collect();
        sorted.sort_unstable();
        let median = sorted.get(sorted.len() / 2).copied();
        median.max(self.round_trips.iter().rev().take(2).min().copied())
    }
}

/// Probe results by node id.
#[derive(Debug, Default)]
pub(crate) struct Contacts(Mutex<BTreeMap<u64, Contact>>);

impl Contacts {
    /// Returns the round trip to the nearest majority of voters. If too few respond, returns that of the farthest
    /// responding voter. Zero if none was measured.
    pub(crate) fn round_trip(&self) -> Duration {
        self.nearest_majority(Contact::round_trip)
    }

    /// Returns the time in which the quickest majority answers a request that it must sync.
    pub(crate) fn synced_round_trip(&self) -> Duration {
        self.nearest_majority(|contact| Some(contact.round_trip()?.saturating_add(contact.pace.late_write())))
    }

    fn nearest_majority(&self, time: fn(&Contact) -> Option<Duration>) -> Duration {
        let contacts = self.0.lock();
        let voters = || contacts.values().filter(|contact| contact.voter);
        let mut answering: Vec<Duration> = voters().filter(|contact| contact.answers()).filter_map(time).collect();
        answering.sort_unstable();
        // This node is part of the majority.
        let others_needed = voters().count().div_ceil(2);
        let farthest = others_needed.min(answering.len()).checked_sub(1);
        farthest.map_or(Duration::ZERO, |at| answering[at])
    }

    /// Returns the median round trip to a member.
    pub(crate) fn round_trip_to(&self, node: u64) -> Option<Duration> {
        self.0.lock().get(&node).and_then(Contact::round_trip)
    }

    /// Returns the time since a member last responded.
    pub(crate) fn silence(&self, node: u64) -> Option<Duration> {
        self.0.lock().get(&node)?.answered.map(|at| at.elapsed())
    }

    /// Returns the members that respond.
    pub(crate) fn answering(&self) -> BTreeSet<u64> {
        let contacts = self.0.lock();
        let answering = contacts.iter().filter(|(_, contact)| contact.answers());
        answering.map(|(node, _)| *node).collect()
    }

    /// Returns the members that report no mesh state while this node has some. They are being rebuilt and cannot vote
    /// yet. `own` is this node's last applied revision.
    pub(crate) fn empty(&self, own: Revision, metrics: &RaftMetrics<TypeConfig>) -> BTreeSet<u64> {
        if own == Revision(0) {
            return BTreeSet::new();
        }
        let contacts = self.0.lock();
        let matched = |node: u64| Some((*metrics.replication.as_ref()?.get(&node)?)?.index);
        let empty = contacts.iter().filter(|(node, contact)| {
            contact.is_rebuilt() && !contact.is_report_outdated(metrics.current_term, matched(**node))
        });
        empty.map(|(node, _)| *node).collect()
    }

    /// Returns why a member is unfit to lead, according to its own report. The text follows the member's name in a
    /// message.
    pub(crate) fn unfit(&self, node: u64) -> Option<&'static str> {
        let contacts = self.0.lock();
        let vitals = contacts.get(&node)?.vitals.as_ref()?;
        match (&vitals.corrupt, vitals.short) {
            (Some(_), _) => Some("has a corrupt state"),
            (None, true) => Some("is short of disk space"),
            (None, false) => None,
        }
    }

    /// Returns the delays that the members have reported within [`PACE_VALID_FOR`].
    pub(crate) fn paces(&self) -> Vec<(NodeId, Pace)> {
        let contacts = self.0.lock();
        let is_recent = |contact: &Contact| contact.answered.is_some_and(|at| at.elapsed() <= PACE_VALID_FOR);
        let recent = contacts.iter().filter(|(_, contact)| is_recent(contact));
        recent.map(|(node, contact)| (NodeId(*node), contact.pace)).collect()
    }

    /// Returns the faster voters that a leader with this pace may give way to. If leading is what makes a node crawl,
    /// each node gives way only once.
    pub(crate) fn faster_successors(&self, own: &Pace) -> Vec<u64> {
        let contacts = self.0.lock();
        let may_lead = |contact: &Contact| contact.is_faster_voter() && (own.hangs() || !contact.pace.gave_way);
        let faster = contacts.iter().filter(|(_, contact)| may_lead(contact));
        faster.map(|(node, _)| *node).collect()
    }

    /// Returns true if the faster voters are a majority without this node.
    pub(crate) fn has_faster_majority(&self, is_voter: bool) -> bool {
        let contacts = self.0.lock();
        let count = |holds: fn(&Contact) -> bool| contacts.values().filter(|contact| holds(contact)).count();
        count(Contact::is_faster_voter) * 2 > count(|contact| contact.voter) + usize::from(is_voter)
    }

    /// Returns true if the other voters whose disks have hung for this long keep a leader from reaching a majority.
    pub(crate) fn is_blocked_by_hung_disks(&self, time: Duration) -> bool {
        let contacts = self.0.lock();
        let voters = || contacts.values().filter(|contact| contact.voter);
        let answering = || voters().filter(|contact| contact.answers());
        let hung = answering().filter(|contact| contact.pace.has_waited_for_disk(time));
        let hung = hung.count();

        // The leader is part of the majority.
        hung > 0 && answering().count() - hung < voters().count().div_ceil(2)
    }

    /// Returns the last probe error of a silent member.
    pub(crate) fn error(&self, node: u64) -> Option<String> {
        let contacts = self.0.lock();
        let contact = contacts.get(&node).filter(|contact| !contact.answers())?;
        contact.error.clone()
    }

    /// Probes the members until the task is aborted.
    pub(crate) async fn run(self: Arc<Self>, own: NodeId, raft: Raft, pool: Pool, pace: Arc<OwnPace>) {
        let mut period = interval(PERIOD);
        period.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut asked = FuturesUnordered::new();
        let mut waiting = BTreeSet::new();
        loop {
            tokio::select! {
                biased;
                Some(node) = asked.next(), if !asked.is_empty() => {
                    waiting.remove(&node);
                }
                _ = period.tick() => for (node, endpoint) in self.members(own, &raft) {
                    if waiting.insert(node) {
                        asked.push(self.ask(&raft, &pool, &pace, node, endpoint));
                    }
                },
            }
        }
    }

    /// Returns the other current members, and drops the results of former ones.
    fn members(&self, own: NodeId, raft: &Raft) -> Vec<(u64, Endpoint)> {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let others = membership.nodes().filter(|(node, _)| **node != own.0);
        let others: Vec<_> = others.map(|(node, endpoint)| (*node, endpoint.clone())).collect();
        let mut contacts = self.0.lock();
        contacts.retain(|node, _| others.iter().any(|(other, _)| other == node));
        for (node, _) in &others {
            contacts.entry(*node).or_default().voter = voters.contains(node);
        }
        others
    }

    /// Probes one member, and returns its id.
    async fn ask(&self, raft: &Raft, pool: &Pool, pace: &OwnPace, node: u64, endpoint: Endpoint) -> u64 {
        for _ in 0..AGAIN_QUESTIONS {
            let progress = Progress::of(&raft.metrics().borrow_watched(), pace.get());
            self.ask_once(pool, node, &endpoint, progress).await;
            let is_well = |contact: &Contact| contact.error.is_none() && !contact.is_rebuilt();
            if pace.get().late_ms < SLOW_MS / 2 && self.0.lock().get(&node).is_none_or(is_well) {
                break;
            }
            sleep(AGAIN_PERIOD).await;
        }
        node
    }

    async fn ask_once(&self, pool: &Pool, node: u64, endpoint: &Endpoint, progress: Progress) {
        let deadline = Instant::now() + ANSWER_WITHIN;
        let link = pool.link(node, endpoint, Lane::Control);
        let answer = match link.conn(deadline).await {
            Ok(conn) => {
                let sent = Instant::now();
                // Revision 0 needs no wait, so the response is immediate.
                let answer = conn
                    .request(Message::Checkup { revision: 0 }, Vec::new(), deadline)
                    .await;
                answer.map(|answer| (sent, Some(answer))).or_else(|error| match error {
                    // An error response, from a node that does not know this member yet, still proves reachability.
                    NetError::Remote(_) => Ok((sent, None)),
                    error => Err(error),
                })
            }
            Err(error) => Err(error),
        };
        if let Some(contact) = self.0.lock().get_mut(&node) {
            match answer {
                Ok((sent, answer)) => contact.note(sent, answer, progress),
                Err(error) => contact.error = Some(error.to_string()),
            }
        }
    }
}

impl Contact {
    fn note(&mut self, sent: Instant, answer: Option<Message>, progress: Progress) {
        let now = Instant::now();
        if self.round_trips.len() == ROUND_TRIPS {
            self.round_trips.pop_front();
        }
        self.round_trips.push_back(now - sent);
        self.answered = Some(now);
        self.error = None;
        self.reported_at = progress;
        let (vitals, pace) = answer.and_then(Message::into_report).unzip();
        (self.vitals, self.pace) = (vitals, pace.unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contacts(round_trips_ms: &[&[u64]]) -> Contacts {
        let contact = |samples: &&[u64]| Contact {
            voter: true,
            answered: (!samples.is_empty()).then(Instant::now),
            round_trips: samples.iter().map(|ms| Duration::from_millis(*ms)).collect(),
            ..Contact::default()
        };
        let nodes = (2..).zip(round_trips_ms.iter().map(contact));
        Contacts(Mutex::new(nodes.collect()))
    }

    #[tokio::test]
    async fn round_trip_is_that_of_the_nearest_majority() {
        let ms = |round_trips: &[&[u64]]| contacts(round_trips).round_trip().as_millis();
        assert_eq!(ms(&[]), 0);
        assert_eq!(ms(&[&[], &[]]), 0, "nothing is measured yet");
        assert_eq!(ms(&[&[1], &[200]]), 1, "two of three voters are near");
        assert_eq!(ms(&[&[], &[200]]), 200, "the near one is down");
        assert_eq!(ms(&[&[1], &[2], &[200], &[210]]), 2);
        assert_eq!(ms(&[&[1], &[], &[200], &[]]), 200);
        assert_eq!(
            ms(&[&[1], &[1], &[200]]),
            1,
            "two others and this node are three of four"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn silent_members_report_holds_until_it_is_caught_up_or_the_term_ends() {
        let mut contact = Contact::default();
        let progress = Progress {
            term: 3,
            applied: Some(50),
            ..Progress::default()
        };
        contact.note(Instant::now(), None, progress);
        assert!(!contact.is_report_outdated(4, Some(50)), "it still answers");
        tokio::time::advance(SILENT_AFTER * 2).await;
        let cases = [(3, None), (3, Some(49)), (3, Some(50)), (4, None)];
        let outdated = cases.map(|(term, matched)| contact.is_report_outdated(term, matched));
        assert_eq!(outdated, [false, false, true, true]);
    }

    #[tokio::test]
    async fn round_trip_ignores_one_outlier_and_follows_lasting_change() {
        let median = |samples: &[u64]| contacts(&[samples]).round_trip_to(2).map(|time| time.as_millis());
        assert_eq!(median(&[2, 2, 900, 2, 2]), Some(2));
        assert_eq!(median(&[2, 2, 2, 2, 2, 200, 300]), Some(200));
        assert_eq!(median(&[200, 200, 200, 2, 2, 2, 2]), Some(2));
    }
}
