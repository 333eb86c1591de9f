//! The loops of one node on simulated disks and paused time, while its cluster changes roles.

#![allow(clippy::unwrap_used)]

mod declared_leases;
mod gate;
mod minimum_level;

use raft::{Threads, testing};
use statemachine::{
    ApplyCluster, Batch, BatchItem, BeginFailover, ClusterId, Command, Conditions, EnrollCluster, Entry, Epoch,
    FEATURE_LEVEL, FailoverCause, FinishFailover, Freeze, HandOver, MeshState, NodeId, Origin, RecordProgress, Refusal,
    RegisterPeer, Request, Revision, Seize, SetConfig, State, TimelineId, cluster,
    presence::{ReplicatedHealth, Report},
};
use tokio::time::{Instant, sleep};

use super::*;
use crate::{
    Signed, SignerError,
    world::{World, peer},
};

struct Host(Instant);

impl Clock for Host {
    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }

    fn wall_ms(&self) -> u64 {
        1_700_000_000_000 + u64::try_from(self.monotonic().as_millis()).unwrap()
    }
}

impl Signer for Host {
    fn sign(&self, _message: &[u8]) -> Result<Signed, SignerError> {
        Ok(Signed {
            certificate: vec![1],
            intermediates: Vec::new(),
            signature: vec![2],
        })
    }
}

fn id(name: &str) -> ClusterId {
    name.parse().unwrap()
}

fn facts(feature_level: u32) -> NodeFacts {
    NodeFacts {
        api: String::new(),
        raft: String::new(),
        version: String::new(),
        feature_level,
        incarnation: cluster::Incarnation::default(),
    }
}

fn begin(from: &str, to: &str) -> Command {
    BeginFailover {
        from: id(from),
        to: id(to),
        cause: FailoverCause::Promote,
    }
    .into()
}

/// Returns the next command of the running failover, up to its hand-over.
fn next_step(mesh: &MeshState) -> Command {
    let (operation, revision) = (mesh.failover().unwrap().operation.clone(), mesh.position().revision);
    match mesh.is_frozen() {
        false => Freeze { operation }.into(),
        true => HandOver {
            operation,
            revision,
            digest: mesh.digest(),
            timeline: TimelineId(revision.0.into()),
        }
        .into(),
    }
}

fn finish(mesh: &MeshState) -> Command {
    FinishFailover {
        operation: mesh.failover().unwrap().operation.clone(),
    }
    .into()
}

/// The only node of the active cluster `c1`, with one live peer. Cluster `west` is enrolled.
struct Fixture {
    node: Node,
    loops: Running,
    refusals: Arc<RefusalLog>,
    cluster_levels: Arc<Mutex<Vec<(ClusterId, u32)>>>,
    host: Arc<Host>,
    disks: testing::Disks,
}

impl Fixture {
    /// Starts the node and its loops. The node reports that it supports `feature_level`, and founds a mesh at it.
    async fn boot(host: Arc<Host>, disks: testing::Disks, feature_level: u32) -> Self {
        let identity = testing::identity(1);
        let init = InitMesh {
            mesh: identity.mesh.clone(),
            cluster: id("c1"),
            timeline: TimelineId(1),
            settings: [].into(),
            feature_level,
        };
        let (network, engines) = (testing::Network::default(), disks.open());
        let config = raft::Config {
            threads: Threads::Inline,
            ..raft::Config::default()
        };
        let handle = testing::start_node_of(&network, identity, engines, config, host.clone())
            .await
            .unwrap();
        let node = Node {
            handle,
            clock: host.clone(),
        };
        let refusals = Arc::<RefusalLog>::default();
        let cluster_levels = Arc::<Mutex<Vec<(ClusterId, u32)>>>::default();
        let config = Config {
            init: Some(init),
            cluster: id("c1"),
            facts: facts(feature_level),
            cluster_levels: {
                let reported = cluster_levels.clone();
                Arc::new(move || reported.lock().clone())
            },
            checkpoints: Schedule {
                every_records: 1,
                every: Duration::from_secs(1),
            },
            checkup_interval: Duration::from_secs(5),
            drain_settle: Duration::ZERO,
            signer: host.clone(),
            threads: Threads::Inline,
            scorers: Scorers::default(),
            clock: host.clone(),
            refusals: refusals.clone(),
        };
        Self {
            loops: start(node.handle.clone(), config),
            node,
            refusals,
            cluster_levels,
            host,
            disks,
        }
    }

    /// Founds a mesh of one cluster.
    async fn found(feature_level: u32) -> Self {
        let fixture = Self::boot(Arc::new(Host(Instant::now())), testing::Disks::default(), feature_level).await;
        let (node, members) = (&fixture.node, vec![(NodeId(1), testing::endpoint(1))]);
        node.handle.initialize(members, node.deadline()).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        fixture
    }

    async fn enroll_west(&self) {
        let spec = self.mesh().cluster(&id("c1")).unwrap().spec.clone();
        self.commit(ApplyCluster {
            id: id("west"),
            spec,
            state: None,
        })
        .await;
        self.commit(EnrollCluster {
            id: id("west"),
            api_endpoints: Vec::new(),
            active_endpoints: Vec::new(),
        })
        .await;
        self.hold(None).await;
    }

    async fn start() -> Self {
        let fixture = Self::found(FEATURE_LEVEL).await;
        fixture.enroll_west().await;
        let spec = World::with_peers(1).mesh().peer(&peer(0)).unwrap().spec.clone();
        fixture.commit(RegisterPeer { id: peer(0), spec }).await;
        assert_eq!(fixture.lease_after(4).await, Some(10_000));
        fixture
    }

    /// Restarts the node as this release.
    async fn reboot(self) -> Self {
        self.loops.stop().await;
        self.node.handle.shutdown(Duration::from_secs(5)).await.unwrap();
        let fixture = Self::boot(self.host, self.disks.fork(), FEATURE_LEVEL).await;
        // The replication loops would do this after contact with `west`.
        fixture.node.handle.mesh_lease().mark_cleared_to_serve();
        fixture
    }

    /// Restarts the node, and waits until it leads.
    async fn restart(self) -> Self {
        let fixture = self.reboot().await;
        while fixture.loops.heartbeats().reports().is_none() {
            assert!(fixture.host.monotonic() < Duration::from_secs(600), "no leader");
            sleep(Duration::from_millis(100)).await;
        }
        fixture
    }

    /// Cuts history by an emergency promotion.
    async fn cut(&self, timeline: TimelineId) {
        let mesh = self.mesh();
        self.commit(Seize {
            cluster: id("c1"),
            epoch: Epoch(mesh.epoch().0 + 1024),
            timeline,
            from: mesh.term(),
            voters: mesh.topology().unwrap().voters.version,
            manual: true,
        })
        .await;
    }

    async fn set(&self, settings: &[(&str, u64)]) {
        let set = settings.iter().map(|(name, value)| ((*name).to_owned(), *value));
        self.commit(SetConfig {
            set: set.collect(),
            reset: Vec::new(),
        })
        .await;
    }

    /// Sends a heartbeat every second, and returns the number of seconds until one gets a lease.
    async fn seconds_until_lease(&self) -> u64 {
        for seconds in 1..200 {
            if self.lease_after(1).await.is_some_and(|lease_ms| lease_ms > 0) {
                return seconds;
            }
        }
        panic!("no lease");
    }

    fn mesh(&self) -> MeshState {
        self.node.handle.view().state().mesh.clone()
    }

    async fn commit(&self, command: impl Into<Command>) {
        let command = command.into();
        assert_eq!(
            self.node.propose_all("test", vec![command.clone()]).await.unwrap(),
            1,
            "{command:?}"
        );
    }

    async fn hold(&self, hold: Option<Revision>) {
        self.commit(RecordProgress {
            id: id("west"),
            seeded: true,
            hold,
        })
        .await;
    }

    /// Sends a heartbeat every second, and returns the lease of the last one.
    async fn lease_after(&self, seconds: u64) -> Option<u64> {
        let mut answer = None;
        for _ in 0..seconds {
            sleep(Duration::from_secs(1)).await;
            let (known, now_ms) = (
                ReplicatedHealth::of(self.mesh().peer(&peer(0)).unwrap()),
                self.node.handle.mesh_time_ms().unwrap(),
            );
            answer = self
                .loops
                .heartbeats()
                .record_heartbeat(&peer(0), known, now_ms, Report::default());
        }
        answer.map(|answer| answer.lease_ms)
    }

    async fn freeze(&self) {
        self.commit(begin("c1", "west")).await;
        self.commit(next_step(&self.mesh())).await;
    }

    /// Lets `west` finish the failover and hand back, and replicates those units.
    async fn hand_back(&self) {
        let mut west = State {
            mesh: self.mesh(),
            ..State::default()
        };
        let stamp = west.mesh.stamp();
        statemachine::apply(
            &mut west,
            &Entry::Cluster(cluster::Command::DescribeNode {
                stamp,
                cluster: id("west"),
                node: NodeId(1),
                facts: facts(FEATURE_LEVEL),
            }),
        );
        let steps: [fn(&MeshState) -> Command; 4] = [finish, |_| begin("west", "c1"), next_step, next_step];
        let entries = steps.map(|step| {
            let request = Request {
                origin: Origin::default(),
                conditions: Conditions::default(),
                command: step(&west.mesh),
            };
            let answer = statemachine::apply(&mut west, &Entry::Command(request.stamp(stamp).into())).outcome;
            let recorded = answer.units().next().unwrap();
            BatchItem::Unit {
                unit: recorded.bytes.to_vec(),
                chain: recorded.chain,
                digest: recorded.digest,
            }
        });
        self.node
            .handle
            .propose_batch(
                Batch {
                    level: FEATURE_LEVEL,
                    entries: entries.into(),
                },
                self.node.deadline(),
            )
            .await
            .unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn mesh_loops_pause_in_a_freeze_stop_on_a_passive_and_resume_after_failback() {
    let fixture = Fixture::start().await;
    let handle = &fixture.node.handle;
    fixture.freeze().await;
    sleep(Duration::from_millis(100)).await;
    let applied = *handle.watch_applied().borrow();
    fixture.refusals.record(Refusal {
        actor: "alice".into(),
        action: "peers.drain".into(),
        target: String::new(),
        code: "scope_missing".into(),
        request_id: String::new(),
        transport: "h2".into(),
        node: NodeId(1),
        refused_wall_ms: 1,
    });
    sleep(Duration::from_secs(6)).await;
    assert_eq!(fixture.lease_after(1).await, Some(10_000));
    assert_eq!(
        *handle.watch_applied().borrow(),
        applied,
        "nothing is proposed during the freeze"
    );

    fixture.commit(next_step(&fixture.mesh())).await;
    assert_eq!(fixture.lease_after(20).await, None);
    let running = fixture.loops.status().into_iter().filter(|status| status.running);
    let mut running: Vec<&str> = running.map(|status| status.name).collect();
    running.sort_unstable();
    assert_eq!(
        running,
        [
            "bootstrap",
            "checkup",
            "describe",
            "keys",
            "refusals",
            "standing",
            "upgrade"
        ]
    );
    let last = handle.view().cluster_trail(0, 10).unwrap().pop().unwrap().command;
    std::assert_matches!(last, cluster::Command::Note { note, .. } if note.reason.starts_with("1 refused: alice"));

    fixture.hand_back().await;
    assert_eq!(fixture.lease_after(1).await, Some(10_000));
}

#[tokio::test(start_paused = true)]
async fn hand_over_does_not_end_the_lease_pause_after_a_cut() {
    let fixture = Fixture::start().await;
    fixture.cut(TimelineId(2)).await;
    assert_eq!(fixture.lease_after(1).await, Some(0));
    fixture.freeze().await;
    fixture.commit(next_step(&fixture.mesh())).await;
    fixture.hand_back().await;
    assert_eq!(fixture.lease_after(9).await, Some(0));
    assert_eq!(fixture.lease_after(4).await, Some(10_000));
}

/// Returns a timeline's id that states a lost lease.
fn timeline_with(lease_ms: u64) -> TimelineId {
    TimelineId(2 << 64).with_lost_lease(lease_ms)
}

#[tokio::test(start_paused = true)]
async fn lease_pause_covers_the_stated_lease_and_never_less_than_the_known_one() {
    for (stated_ms, seconds) in [(60_000, 68), (20_000, 24), (1_000, 13)] {
        let fixture = Fixture::start().await;
        // Leases of 10 s are still running.
        fixture.set(&[("presence.lease", 1_000)]).await;
        fixture.cut(timeline_with(stated_ms)).await;
        assert_eq!(fixture.seconds_until_lease().await, seconds, "{stated_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn lease_pause_survives_restarts_and_does_not_return() {
    let mut fixture = Fixture::start().await;
    fixture.cut(timeline_with(60_000)).await;
    for _ in 0..3 {
        assert_eq!(fixture.lease_after(16).await, Some(0));
        fixture = fixture.restart().await;
    }
    let seconds = fixture.seconds_until_lease().await;
    assert!((15..=23).contains(&seconds), "{seconds} s");
    let fixture = fixture.restart().await;
    assert_eq!(fixture.seconds_until_lease().await, 1);
}

#[tokio::test(start_paused = true)]
async fn lease_pause_is_not_shortened_by_a_second_cut_or_by_retention() {
    let fixture = Fixture::start().await;
    let retention = [
        ("retention.history_revisions", 1),
        ("retention.idempotency_key", 60_000),
    ];
    fixture.set(&retention).await;
    fixture.cut(timeline_with(60_000)).await;
    assert_eq!(fixture.lease_after(1).await, Some(0));
    fixture.cut(TimelineId(3)).await;
    assert_eq!(fixture.lease_after(62).await, Some(0));
    // This write makes the cuts older than every idempotency key.
    fixture.set(&[("limits.moves_per_peer", 5)]).await;
    assert_eq!(fixture.lease_after(2).await, Some(0));
    assert_eq!(fixture.restart().await.lease_after(1).await, Some(0));
}

#[tokio::test(start_paused = true)]
async fn raising_the_lease_does_not_resume_an_ended_pause() {
    let fixture = Fixture::start().await;
    fixture.cut(TimelineId(2)).await;
    assert_eq!(fixture.seconds_until_lease().await, 13);
    fixture.set(&[("presence.lease", 60_000)]).await;
    assert_eq!(fixture.lease_after(1).await, Some(60_000));
    assert_eq!(fixture.restart().await.lease_after(1).await, Some(60_000));
}

#[tokio::test(start_paused = true)]
async fn longer_lease_is_granted_only_once_the_passive_cluster_has_the_setting() {
    let fixture = Fixture::start().await;
    let revision = || Some(fixture.mesh().position().revision);
    fixture.hold(revision()).await;
    fixture.set(&[("presence.lease", 30_000)]).await;
    assert_eq!(fixture.lease_after(3).await, Some(10_000));
    fixture.hold(revision()).await;
    assert_eq!(fixture.lease_after(1).await, Some(30_000));
}

#[tokio::test(start_paused = true)]
async fn retention_compacts_up_to_a_hold_and_further_once_it_ends() {
    let fixture = Fixture::start().await;
    let held = fixture.mesh().position().revision;
    let set = [
        ("retention.history_revisions", 1),
        ("retention.idempotency_key", 60_000),
    ];
    fixture.set(&set).await;
    for _ in 0..8 {
        fixture.hold(Some(held)).await;
        sleep(Duration::from_secs(12)).await;
    }
    assert_eq!(fixture.mesh().floor(), held);
    fixture.hold(None).await;
    sleep(Duration::from_secs(12)).await;
    assert!(fixture.mesh().floor() > held);
}

/// A controller that proposes nothing, and records the peer count and time of each pass.
struct Observer(Arc<Mutex<Vec<(Instant, u64)>>>);

impl Controller for Observer {
    fn name(&self) -> &'static str {
        "observer"
    }

    fn period(&self) -> Duration {
        Duration::from_secs(60)
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, raft::Error> {
        let peers = node.handle.view().state().mesh.peer_count();
        self.0.lock().push((Instant::now(), peers));
        Ok(PassOutcome::Idle)
    }
}

#[tokio::test(start_paused = true)]
async fn idle_loop_backs_off_under_load_and_reacts_at_once_after_it() {
    let fixture = Fixture::start().await;
    let (passes, stop) = (Arc::<Mutex<Vec<_>>>::default(), CancellationToken::new());
    tokio::spawn(run(
        Observer(passes.clone()),
        fixture.node.clone(),
        StatusBoard::default(),
        stop,
    ));
    let spec = fixture.mesh().peer(&peer(0)).unwrap().spec.clone();
    let register = |n| RegisterPeer {
        id: peer(n),
        spec: spec.clone(),
    };
    for n in 1..=200 {
        fixture.commit(register(n)).await;
        sleep(Duration::from_millis(1)).await;
    }
    sleep(PASS_BACKOFF.max).await;
    let under_load = passes.lock().clone();
    assert!(under_load.len() < 20, "{} passes", under_load.len());
    assert_eq!(under_load.last().unwrap().1, 201);

    sleep(2 * PASS_BACKOFF.max).await;
    let began = Instant::now();
    fixture.commit(register(201)).await;
    sleep(PASS_BACKOFF.first).await;
    assert!(passes.lock().contains(&(began, 202)));
}

#[tokio::test(start_paused = true)]
async fn write_between_signing_and_recording_gets_a_checkpoint() {
    let fixture = Fixture::start().await;
    let spec = fixture.mesh().peer(&peer(0)).unwrap().spec.clone();
    let mut ids = (1..).map(peer);
    // In a burst, the next write overtakes the checkpoint of the previous one.
    for burst in 1..=6 {
        for id in ids.by_ref().take(burst) {
            let spec = spec.clone();
            fixture.commit(RegisterPeer { id, spec }).await;
        }
        sleep(Duration::from_secs(3)).await;
        let mesh = fixture.mesh();
        let signed = mesh.last_checkpoint().unwrap().revision;
        assert_eq!(signed.next(), mesh.position().revision, "after {burst} writes");
    }
}
