//! The clients of the habits workload, and its own rule: a planned change cuts no request.

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use tokio::time::{sleep, timeout};

use super::{Counters, History, Journal, PAUSE_MS_MAX, Reply, check, runs, send, struck};
use crate::{
    Result,
    fault::Fault,
    ownership::{
        fleet::{Mode, Peer, Program},
        keys, per_key,
    },
    record::Record,
    workload::Setup,
};

/// The time for which a client waits. It outlasts the defaults of `--hold` and `--response-timeout` together.
pub(super) const PATIENCE: Duration = Duration::from_secs(75);

/// The longest time after which the client of a long poll leaves, in milliseconds. The service never responds.
const POLL_MS_MAX: u64 = 40_000;

impl Counters {
    /// Starts the clients, and a store that fences only the services with `overlap`. Each agent of a service with long
    /// polls gets one poller, and the rare keys get one client.
    pub(in crate::ownership) fn without_fencing(setup: &Setup, peers: &[Peer], modes: Vec<Mode>) -> Result<Self> {
        let check = move |history: &History, record: &mut Record| {
            modes.iter().for_each(|mode| report_habits(history, mode, record));
            check::check("habits", history, &modes, record);
            check_cuts(history, record);
            struck::check_neighbours(history, record);
            runs::check(history, record);
        };
        let mut counters = Self::start(setup, "habits", "update of a service with habits", Box::new(check))?;
        let exclusive = peers.iter().filter(|peer| !peer.overlaps());
        counters.journal.history.lock().unfenced = exclusive.map(|peer| peer.service).collect();
        counters.start_clients(setup, peers, PATIENCE, PATIENCE);
        for peer in peers
            .iter()
            .filter(|peer| peer.habits().is_some_and(|habits| habits.long_polls))
        {
            if let Program::Agent { listen, .. } = &peer.program {
                let poller = counters
                    .journal
                    .clone()
                    .run_poller(keys(peer.service).collect(), listen.clone());
                counters.clients.spawn_on(poller, &setup.runtime);
            }
        }
        counters.start_visitor(setup, peers);
        Ok(counters)
    }

    fn start_visitor(&mut self, setup: &Setup, peers: &[Peer]) {
        let mut agents = Vec::new();
        for peer in peers.iter().filter(|peer| peer.service == per_key::SERVICE) {
            if let Program::Agent { listen, .. } = &peer.program {
                agents.push((peer.name.clone(), listen.clone()));
            }
        }
        self.clients
            .spawn_on(self.journal().run_visitor(agents), &setup.runtime);
    }

    pub(in crate::ownership) fn stop_clients(&mut self) {
        self.clients.abort_all();
    }

    /// Allows the loss of the updates that the services of these agents had not saved.
    pub(in crate::ownership) fn excuse_unsaved(&self, killed: &BTreeSet<u32>) {
        self.journal.history.lock().killed_unsaved.extend(killed);
    }
}

impl Journal {
    async fn run_poller(self, keys: Vec<String>, address: String) -> Infallible {
        loop {
            sleep(Duration::from_millis(rand::random_range(0..PAUSE_MS_MAX))).await;
            let key = &keys[rand::random_range(0..keys.len())];
            let patience = Duration::from_millis(rand::random_range(0..POLL_MS_MAX));
            let reply = timeout(patience, send(&address, "GET /poll", &format!("Key: {key}"))).await;
            if reply == Ok(Some(Reply::Status(502))) {
                self.history.lock().cut_polls.insert(key.clone());
            }
        }
    }
}

fn report_habits(history: &History, mode: &Mode, record: &mut Record) {
    let (service, habits) = (mode.service, mode.habits.unwrap_or_default());
    let mut names = Vec::from_iter(habits.arguments().chain(habits.wrapper.first().copied()));
    names.extend(habits.overlaps.then_some("overlap"));
    record
        .checked
        .push(format!("habits, service `{service}`: has [{}]", names.join(", ")));
    if habits.long_polls && !keys(service).any(|key| history.cut_polls.contains(&key)) {
        record
            .missing
            .push(format!("habits: the service `{service}` had no long poll that was cut"));
    }
}

/// Finds each key's first update that reached a service, and whose waiting client did not get the response.
pub(super) fn check_cuts(history: &History, record: &mut Record) {
    let (kill, mut reported) = (Fault::KillMember.to_string(), BTreeSet::new());
    for (index, update) in history.updates.iter().enumerate() {
        let mut kills = record.faults.iter().filter(|fault| fault.lane == kill);
        if matches!(update.reply, Reply::Cut | Reply::Status(502 | 504))
            && history.arrivals.contains_key(&index)
            && !kills.any(|kill| kill.from_us <= update.ended_us && update.began_us <= kill.until_us)
            && !history.met_end_of_lease(index)
            && reported.insert(&update.key)
        {
            let problem = "reached a service, and was cut although its agent was neither killed nor cut off";
            record
                .violations
                .push(check::violation("no cut request", problem, index, update, &[]));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Arrival, Update},
        *,
    };
    use crate::record::Span;

    /// Returns true if an update from 10 to 20 µs is a violation, with a fault at `at_us`.
    fn is_violation(reply: Reply, has_arrived: bool, fault: Fault, at_us: u64) -> bool {
        let (mut history, mut record) = (History::default(), Record::default());
        history.updates.push(Update {
            key: "k".into(),
            entry: "a".into(),
            began_us: 10,
            ended_us: 20,
            reply,
        });
        history
            .arrivals
            .extend(has_arrived.then_some((0, Arrival { process: 1, at_us: 10 })));
        record.faults.push(Span {
            lane: fault.to_string(),
            from_us: at_us,
            until_us: at_us,
            ..Span::default()
        });
        check_cuts(&history, &mut record);
        !record.passed()
    }

    #[test]
    fn running_request_may_be_cut_only_during_the_kill_of_an_agent() {
        for reply in [Reply::Cut, Reply::Status(502), Reply::Status(504)] {
            assert!(is_violation(reply, true, Fault::KillLeader, 15));
            assert!(!is_violation(reply, false, Fault::KillLeader, 15));
            let with_kills = [5, 15, 25].map(|at_us| is_violation(reply, true, Fault::KillMember, at_us));
            assert_eq!(with_kills, [true, false, true]);
        }
        assert!(!is_violation(Reply::Unknown, true, Fault::KillLeader, 15));
    }
}
