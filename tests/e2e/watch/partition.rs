//! A node with watchers is partitioned for longer than the other nodes' logs reach back. It ends their streams.
//! New watches get `future` if they bring a newer token, and otherwise `unavailable`. After the partition
//! heals, the node installs a snapshot. Each watcher then gets exactly the missed changes, or `compacted`.

use std::{fs, thread, time::Duration};

use harness::{
    Mesh, Network, Options, SOON,
    api::{
        audit::{audit_folder, audit_lines, verify_audit},
        clients::{client, wait},
        history::{History, lists},
        load::Load,
        nodes::{admin, agreed, follower, status_of},
        purging::{log_index, write_until_purged},
        records::{register, unique},
        watchers::{Form, Watcher},
    },
    wait_for, wait_until,
};
use proto::v1;
use serde_json::{Value, json};

/// The log message of a node that starts to receive a snapshot.
const BY_SNAPSHOT: &str = "a snapshot begins";
/// The minimum retention of idempotency keys, and so of history.
const HISTORY_IS_NEEDED: Duration = Duration::from_secs(60);

/// Three nodes that snapshot every `entries` entries, purge their logs at once, and sign the trail often.
fn options(entries: &str) -> Options {
    let settings = [
        ("RAFT__SNAPSHOT_ENTRIES", entries),
        ("RAFT__LOG_ENTRIES_KEPT", "0"),
        ("RAFT__LOG_PURGE_ENTRIES_MIN", "1"),
        ("RETENTION__AUDIT_CHECKPOINT_RECORDS", "20"),
    ];
    let environment = settings.map(|(name, value)| (format!("MESHKIT_{name}"), value.to_owned()));
    Options {
        environment: environment.into(),
        ..Options::default()
    }
}

/// A mesh with one partitioned follower.
struct Partitioned {
    mesh: Mesh,
    /// The partitioned node.
    node: u64,
    at: u64,
    /// The last index of its log.
    last_index: u64,
    /// The number of snapshots that it had received before.
    snapshots: usize,
}

impl Partitioned {
    /// Partitions a node, and waits until it is isolated.
    fn from_the_others(mesh: Mesh, node: u64) -> Self {
        agreed(&mesh);
        let network = mesh.network().unwrap();
        let others: Vec<u64> = mesh.ids().into_iter().filter(|other| *other != node).collect();
        for other in &others {
            assert!(network.can_reach(node, *other) && network.can_reach(*other, node));
        }
        network.isolate(node).unwrap();
        for other in &others {
            assert!(!network.can_reach(node, *other) && !network.can_reach(*other, node));
        }
        let sdk = client(&mesh, "read");
        // It loses its leader, but still serves local reads.
        let alone = wait_for(SOON, "the node to be on its own", || {
            status_of(&mesh, &sdk, node).filter(|status| !status.quorum)
        });
        let at = alone.unwrap().revision;
        let (last_index, snapshots) = (log_index(&mesh, node, "last"), snapshots(&mesh, node));
        Self {
            mesh,
            node,
            at,
            last_index,
            snapshots,
        }
    }

    fn others(&self) -> Vec<u64> {
        self.mesh.ids().into_iter().filter(|node| *node != self.node).collect()
    }

    /// Writes until no other node's log reaches back to the partitioned node's last entry.
    fn logs_are_cut(&self) {
        self.logs_are_cut_behind(self.last_index);
    }

    /// Writes until all other nodes have purged `entry`, so that a node that needs it gets a snapshot.
    fn logs_are_cut_behind(&self, entry: u64) {
        write_until_purged(&self.mesh, &self.others(), entry);
    }

    /// Returns true if a node's log reaches back to the partitioned node's last entry.
    fn reaches_back(&self, node: u64) -> bool {
        log_index(&self.mesh, node, "purged") <= self.last_index
    }

    /// Returns the last log index of the other nodes.
    fn last_of_others(&self) -> u64 {
        let last = self
            .others()
            .into_iter()
            .map(|node| log_index(&self.mesh, node, "last"));
        last.max().unwrap()
    }

    /// Asserts that the partitioned node's revision has not changed.
    fn stands_still(&self) {
        let status = status_of(&self.mesh, &client(&self.mesh, "read"), self.node).unwrap();
        assert_eq!((status.revision, status.quorum), (self.at, false));
        assert_eq!(snapshots(&self.mesh, self.node), self.snapshots);
    }

    /// Heals the partition. Returns the mesh once the node has received a snapshot and caught up.
    fn healed(self) -> Mesh {
        self.stands_still();
        self.mesh.network().unwrap().reconnect(self.node).unwrap();
        wait_until(SOON, "a snapshot", || snapshots(&self.mesh, self.node) > self.snapshots).unwrap();
        agreed(&self.mesh);
        self.mesh
    }
}

/// Returns the number of snapshots that a node has started to receive.
fn snapshots(mesh: &Mesh, node: u64) -> usize {
    let said = fs::read_to_string(&mesh.node(node).unwrap().log).unwrap();
    said.matches(BY_SNAPSHOT).count()
}

/// Runs operations in addition to the load, so that some revisions change several records.
fn operate(mesh: &Mesh) {
    for _ in 0..3 {
        let peer = unique("worked");
        register(mesh, &peer);
        mesh.mesh(["peers", "drain", &peer, "--yes", "--wait"]).ok().unwrap();
        mesh.mesh(["peers", "undrain", &peer]).ok().unwrap();
    }
}

/// Checks each watcher's events and all lists against the history, and checks that planted bugs are found.
fn all_saw_everything(mesh: &Mesh, watchers: &[&Watcher], history: &mut History) {
    let last = register(mesh, &unique("last")).changed_revision;
    for watcher in watchers {
        watcher.reaches(last);
    }
    let shown = lists(mesh);
    history.extend(mesh);
    for (kind, revision, items) in shown {
        let mut held = history.at(revision);
        held.retain(|(of, _), _| of == kind);
        assert_eq!(items, held, "the list of {kind} at {revision}");
    }
    let held = history.at(last);
    for watcher in watchers {
        assert_eq!(watcher.check(history, last), held, "{}", watcher.name);
        history.finds_plants(&watcher.told(), last);
    }
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn watchers_of_a_partitioned_node_miss_nothing() {
    let name = "watch::partition::watchers_of_a_partitioned_node_miss_nothing";
    let Some(network) = Network::enter(name, 3).unwrap() else {
        return;
    };
    let mesh = Mesh::start_in_network(network, options("100")).unwrap();
    let node = follower(&mesh);
    let elsewhere = mesh.ids().into_iter().find(|other| *other != node).unwrap();
    let attached = [Form::Sse1, Form::Sse2, Form::Sse3, Form::Grpc].map(|form| Watcher::stays(&mesh, node, form));
    let comes = [Form::Sse2, Form::Grpc].map(|form| Watcher::stays(&mesh, elsewhere, form));
    operate(&mesh);

    let parted = Partitioned::from_the_others(mesh, node);
    let late = Watcher::with_snapshot(&parted.mesh, node, Form::Sse1);
    let loads = [(); 3].map(|()| Load::start(&parted.mesh));
    operate(&parted.mesh);
    parted.logs_are_cut();
    // These watchers bring tokens that are ahead of the node. It refuses them instead of sending old data.
    for watcher in &comes {
        watcher.goes_to(&parted.mesh, node);
        let refused = wait_until(SOON, "a refusal", || !watcher.refusals().is_empty());
        refused.unwrap();
        assert_eq!(watcher.refusals()[0], "future");
    }
    // The node ends their streams, and refuses to resume them.
    for watcher in &attached {
        wait_until(SOON, "an ended stream", || watcher.refusals().len() >= 2).unwrap();
        assert_eq!(watcher.reached(), parted.at);
    }
    // A new watch does not start from possibly stale state.
    let refused = late.refusals();
    assert!(
        !refused.is_empty() && refused.iter().all(|code| code == "unavailable"),
        "{refused:?}"
    );
    assert_eq!(late.reached(), 0);
    let mesh = parted.healed();
    wait_until(SOON, "the late one to begin", || late.reached() > 0).unwrap();
    operate(&mesh);
    for load in loads {
        load.goes_on("writes with it");
        load.end();
    }
    for watcher in &attached {
        assert!(
            watcher.refusals().iter().all(|code| code == "unavailable"),
            "{}: {:?}",
            watcher.name,
            watcher.refusals()
        );
    }
    for watcher in &comes {
        assert!(
            // The node may catch up before its own link to the leader is back.
            watcher
                .refusals()
                .iter()
                .skip_while(|code| *code == "future")
                .all(|code| code == "unavailable"),
            "{:?}",
            watcher.refusals()
        );
    }
    let watchers: Vec<&Watcher> = attached.iter().chain(&comes).chain([&late]).collect();
    all_saw_everything(&mesh, &watchers, &mut History::read(&mesh));
    verify_audit(&mesh);
    mesh.stop().unwrap();
}

/// The missed changes are also compacted, so watchers get `compacted` and start again. The node's audit files record
/// the gap. The test takes a minute, the minimum retention of history.
#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn watchers_of_a_partitioned_node_restart_after_compaction() {
    let name = "watch::partition::watchers_of_a_partitioned_node_restart_after_compaction";
    let Some(network) = Network::enter(name, 3).unwrap() else {
        return;
    };
    let mesh = Mesh::start_in_network(network, options("400")).unwrap();
    let setting = json!({ "settings": { "retention.idempotency_key": HISTORY_IS_NEEDED.as_millis() as u64 } });
    admin(&mesh).call("PatchConfig", setting).ok();
    let node = follower(&mesh);
    let elsewhere = mesh.ids().into_iter().find(|other| *other != node).unwrap();
    let attached = [Form::Sse1, Form::Sse2, Form::Sse3, Form::Grpc].map(|form| Watcher::stays(&mesh, node, form));
    let spared = Watcher::stays(&mesh, elsewhere, Form::Grpc);
    operate(&mesh);

    let parted = Partitioned::from_the_others(mesh, node);
    // Writes revisions that the node misses and that will be compacted. The test records the history first.
    let forgotten = (0..60).map(|_| register(&parted.mesh, &unique("forgotten")).changed_revision);
    let to = forgotten.max().unwrap();
    assert!(to > parted.at + 50);
    let mut history = History::read(&parted.mesh);
    let floor = compacted(&parted.mesh, to);
    assert!(
        floor > parted.at + 1,
        "the floor is {floor}, and the node stands at {}",
        parted.at
    );
    // Purges the logs only now. The leader builds the snapshot as soon as they are purged, and an earlier one would
    // still contain the history.
    assert!(parted.others().iter().all(|node| parted.reaches_back(*node)));
    parted.logs_are_cut_behind(parted.last_of_others());
    operate(&parted.mesh);
    let stood = parted.at;
    let mesh = parted.healed();
    for watcher in &attached {
        // The new watch needs a read index, and the node's own link to the leader may still be down.
        let is_told = || {
            watcher
                .refusals()
                .iter()
                .filter(|code| *code != "unavailable")
                .eq(["compacted"])
        };
        let told = wait_until(SOON, "a refusal", is_told);
        told.unwrap_or_else(|error| panic!("{error}: {}: {:?}", watcher.name, watcher.refusals()));
        // The new snapshot has to come before the revision that is checked.
        watcher.reaches(floor);
    }
    let watchers: Vec<&Watcher> = attached.iter().chain([&spared]).collect();
    all_saw_everything(&mesh, &watchers, &mut history);
    assert!(spared.refusals().is_empty() && spared.streams() == 1);
    audit_files_record_the_gap(&mesh, node, stood, floor);
    mesh.stop().unwrap();
}

/// Compacts as soon as the history is old enough. Returns the oldest kept revision.
fn compacted(mesh: &Mesh, to: u64) -> u64 {
    let sdk = client(mesh, "admin");
    let request = v1::CompactHistoryRequest {
        revision: to,
        reason: "room".into(),
        ..Default::default()
    };
    let compacted = wait_for(HISTORY_IS_NEEDED * 2, "history old enough", || {
        match wait(sdk.compact_history(request.clone())) {
            Ok(answer) => Some(answer.message.oldest_revision),
            Err(error) => {
                assert_eq!(error.code(), "history_in_use", "{error:?}");
                thread::sleep(Duration::from_secs(1));
                None
            }
        }
    });
    compacted.unwrap()
}

/// The audit files have one gap line for the missed records, and every other record once.
fn audit_files_record_the_gap(mesh: &Mesh, node: u64, stood: u64, floor: u64) {
    let head = agreed(mesh).0;
    let number = |line: &Value, name: &str| line[name].as_u64().unwrap();
    let written = |lines: &[Value]| {
        let last = lines.iter().rfind(|line| line["kind"] == "record");
        last.map_or(0, |line| number(line, "revision"))
    };
    let lines = wait_for(SOON, "the files to hold the trail", || {
        Some(audit_lines(&audit_folder(mesh, node))).filter(|lines| written(lines) >= head)
    });
    let lines = lines.unwrap();
    let gaps: Vec<usize> = (0..lines.len()).filter(|at| lines[*at]["kind"] == "gap").collect();
    let [gap] = gaps.as_slice() else {
        panic!("{} lines about a gap", gaps.len())
    };
    let (before, after) = lines.split_at(*gap);
    // The node may have had more entries at the partition, and learns only later that they are committed.
    let (left, next) = (number(&after[0], "afterRevision"), number(&after[0], "nextRevision"));
    assert!(
        stood <= left && left + 1 < floor,
        "it stood at {stood}, left at {left}, and goes on at {floor}"
    );
    assert_eq!(next, floor);
    let revisions = |lines: &[Value]| -> Vec<u64> {
        let records = lines.iter().filter(|line| line["kind"] == "record");
        records.map(|line| number(line, "revision")).collect()
    };
    assert_eq!(revisions(before), (1..=left).collect::<Vec<_>>());
    let kept = revisions(after);
    assert_eq!(kept, (floor..=kept[kept.len() - 1]).collect::<Vec<_>>());
    // The other nodes have no gap.
    for other in mesh.ids().into_iter().filter(|other| *other != node) {
        let lines = audit_lines(&audit_folder(mesh, other));
        assert!(lines.iter().all(|line| line["kind"] != "gap"), "node {other} has a gap");
    }
}
