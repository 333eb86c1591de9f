use meshkit_replication::failover::{Assessment, TakeOver};
use meshkit_replication::fencing::{PeerReach, Validity};
use proto::v1::Failover;
use statemachine::record::{Operation, OperationState};
use statemachine::{BeginFailover, Epoch, FailoverCause, OperationId, Rejection, Role, Term};
use tokio::time::{Instant, sleep};

use super::{assert_refused, at_most_one, emergency, verdict};
use crate::world::{World, id, secs, soon};

impl World {
    async fn preflight(&self, from: &str, to: Option<&str>, credential: &str) -> Result<Assessment, Rejection> {
        let replication = &self.leader(from).replication;
        verdict(
            replication
                .preflight(to.map(id), Some(credential.into()), soon())
                .await
                .unwrap(),
        )
    }

    /// Begins a failover and waits until it is at a step.
    async fn fail_over_until(&self, from: &str, to: &str, step: &str) -> OperationId {
        self.preflight(from, Some(to), "valid").await.unwrap();
        self.commit(
            from,
            BeginFailover {
                from: id(from),
                to: id(to),
                cause: FailoverCause::Promote,
            },
        )
        .await;
        let running = || self.state(from).mesh.failover().cloned().unwrap();
        self.until(5, step, || running().step.as_str() == step).await;
        running().operation
    }

    /// Waits until the operation has ended in a cluster that serves.
    async fn ended(&self, name: &str, operation: &OperationId) -> Operation {
        let has_ended = || self.serving() == [name] && self.state(name).mesh.failover().is_none();
        self.checking(at_most_one, self.until(15, "the end of the failover", has_ended))
            .await;
        self.state(name).mesh.operation(operation).unwrap().clone()
    }
}

#[tokio::test(start_paused = true)]
async fn failovers_follow_each_other_with_short_pauses_and_no_loss() {
    for world in [
        World::witnessed(1).await,
        World::leased(1, &["b"]).await,
        World::manual(1, &["b"]).await,
    ] {
        for (from, to) in [("a", "b"), ("b", "a")].repeat(2) {
            world.write(from, 5).await;
            let operation = world.fail_over_until(from, to, "frozen").await;
            let frozen = Instant::now();
            assert_eq!(world.ended(to, &operation).await.state, OperationState::Succeeded);
            assert!(
                frozen.elapsed() < secs(1) / 2,
                "{:?} at 100 ms per round trip",
                frozen.elapsed()
            );
        }
        let mesh = world.state("a").mesh;
        assert_eq!(
            (mesh.peer_count(), mesh.term(), world.seeds("a")),
            (
                20,
                Term {
                    epoch: Epoch(1),
                    turn: 4
                },
                0
            )
        );
    }
}

#[tokio::test(start_paused = true)]
async fn next_leader_of_either_cluster_resumes_the_failover() {
    for (victim, step) in [
        ("a", Failover::STEP_PREFLIGHT),
        ("a", "frozen"),
        ("a", "handed_over"),
        ("b", "frozen"),
        ("b", "handed_over"),
    ] {
        let mut world = World::witnessed(3).await;
        let operation = world.fail_over_until("a", "b", step).await;
        world.stop(victim, world.leader(victim).raft.node().0).await;
        assert_eq!(
            world.ended("b", &operation).await.state,
            OperationState::Succeeded,
            "{victim} at {step}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn losing_the_successor_before_the_hand_over_rolls_back_with_a_reason() {
    let world = World::witnessed(1).await;
    for (step, reason) in [
        ("preflight", "its leader responds"),
        ("frozen", "b did not confirm revision"),
    ] {
        let operation = world.fail_over_until("a", "b", step).await;
        world.isolate("b");
        let ended = world.ended("a", &operation).await;
        assert!(
            ended.state == OperationState::Failed && ended.detail.contains(reason),
            "{ended:?}"
        );
        world.write("a", 1).await;
        world.heal();
        world.level("a", "b").await;
    }
}

#[tokio::test(start_paused = true)]
async fn witness_carries_the_hand_over_and_passes_the_lease_on() {
    let world = World::witnessed(1).await;
    let operation = world.fail_over_until("a", "b", "handed_over").await;
    world.cut("a", "b");
    assert_eq!(world.state("b").role(), Role::Passive);
    world
        .until(1, "the successor's lease", || world.serving() == ["b"])
        .await;
    assert_eq!(world.ended("b", &operation).await.state, OperationState::Succeeded);
}

#[tokio::test(start_paused = true)]
async fn operator_carries_the_hand_over_only_if_it_is_intact_and_signed_by_the_active() {
    let world = World::witnessed(1).await;
    let [a, b] = ["a", "b"].map(|name| &world.leader(name).replication);
    assert_eq!(a.hand_over().unwrap(), None);
    let operation = world.fail_over_until("a", "b", "handed_over").await;
    world.isolate("a");
    world.checking(|serving| serving.is_empty(), sleep(secs(15))).await;

    let signed = a.hand_over().unwrap().unwrap().signed.to_vec();
    let signer = signed[..signed.len() - 32]
        .iter()
        .rposition(|byte| *byte == b'a')
        .unwrap();
    for (index, reason) in [(0, ""), (100, "wrong signature"), (signer, "signed by cluster `c`")] {
        let mut damaged = signed.clone();
        damaged[index] ^= 2;
        assert_refused(b.deliver(&damaged, soon()).await.unwrap(), "invalid_argument", reason);
    }
    for _ in 0..2 {
        b.deliver(&signed, soon()).await.unwrap().unwrap();
        assert_eq!(world.ended("b", &operation).await.state, OperationState::Succeeded);
    }
}

#[tokio::test(start_paused = true)]
async fn either_cluster_takes_over_if_the_other_is_lost_at_the_hand_over() {
    for (lost, survivor) in [("a", "b"), ("b", "a")] {
        let world = World::witnessed(1).await;
        world.write("a", 3).await;
        world.fail_over_until("a", "b", "handed_over").await;
        world.isolate(lost);
        let careful = TakeOver {
            allow_data_loss: false,
            ..emergency()
        };
        assert_refused(world.take_over(survivor, careful).await, "data_loss_not_allowed", "");
        world.take_over(survivor, emergency()).await.unwrap();
        assert_eq!(world.state(survivor).mesh.peer_count(), 3);
        world.heal();
        world
            .checking(|serving| serving == [survivor], world.level(survivor, lost))
            .await;
    }
}

/// Hands over to `b`, promotes `a` again before `b` knows, and checks that `b` is never active afterwards.
async fn supersede_hand_over(world: &World, meanwhile: impl AsyncFnOnce(&[u8])) {
    world.fail_over_until("a", "b", "handed_over").await;
    world.isolate("b");
    let signed = world.leader("a").replication.hand_over().unwrap().unwrap().signed;
    world.take_over("a", emergency()).await.unwrap();
    sleep(secs(5)).await;
    let returns = async {
        meanwhile(&signed).await;
        world.heal();
        world.level("a", "b").await;
        world
            .until(5, "the end of the fence", || world.state("b").role() == Role::Passive)
            .await;
    };
    let mut applied = world.leader("b").raft.watch_applied();
    tokio::select! {
        biased;
        _ = applied.wait_for(|_| world.state("b").role() == Role::Active) => panic!("b became active"),
        () = returns => assert_eq!(world.seeds("b"), 1),
    }
}

#[tokio::test(start_paused = true)]
async fn superseded_hand_over_in_the_stream_does_not_activate_the_successor() {
    supersede_hand_over(&World::manual(1, &["b"]).await, async |_| {}).await;
}

#[tokio::test(start_paused = true)]
async fn superseded_hand_over_from_an_operator_does_not_activate_the_successor() {
    let world = World::manual(1, &["b"]).await;
    world.start_witness("w:1").await;
    world.set_witness("w:1").await;
    supersede_hand_over(&world, async |signed| {
        // Only the witness reports the new epoch.
        world.heal();
        world.cut("a", "b");
        sleep(secs(4)).await;
        world
            .leader("b")
            .replication
            .deliver(signed, soon())
            .await
            .unwrap()
            .unwrap();
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn preflight_names_the_failed_rule_and_the_measured_value() {
    let mut world = World::manual(3, &["b"]).await;
    let refused = async |world: &World, credential, text| {
        assert_refused(
            world.preflight("a", Some("b"), credential).await,
            "cluster_not_ready",
            text,
        );
    };
    world.wires.lock().peer_reach = PeerReach {
        reachable: 19,
        unreachable: 1,
        unknown: 50,
    };
    world.preflight("a", Some("b"), "valid").await.unwrap();
    // Each further fault breaks a check that comes earlier.
    world.wires.lock().peer_reach.reachable = 18;
    refused(&world, "valid", "found 18 of 19, needs 95 %").await;
    world.wires.lock().certificate = Some(Validity {
        not_before_s: 0,
        not_after_s: 100 * 3600,
    });
    refused(&world, "valid", "minutes left, needs 1 day").await;
    refused(&world, "foreign", "unknown issuer").await;
    world.stop("b", world.leader("b").raft.node().0 % 3 + 1).await;
    refused(&world, "valid", "2 of 3 voters").await;
    world.isolate("b");
    sleep(secs(3)).await;
    refused(&world, "valid", "ms of silence").await;
    refused(&World::pair(1, 1).await, "valid", "the wall clocks agree").await;
}

#[tokio::test(start_paused = true)]
async fn preflight_is_refused_while_a_third_cluster_is_being_seeded() {
    let world = World::manual(1, &["b", "c"]).await;
    world.preflight("a", Some("b"), "valid").await.unwrap();
    world.leader("c").replication.reseed(soon()).await.unwrap().unwrap();
    let is_seeding = || world.row("a", "c").link == "seeding";
    world.until(10, "the start of the seeding", is_seeding).await;
    // The first piece is still in flight, so the seeding stalls until its session times out.
    world.isolate("c");
    assert_refused(
        world.preflight("a", Some("b"), "valid").await,
        "cluster_not_ready",
        "\"no cluster is being seeded\": found 1, needs 0",
    );
}

#[tokio::test(start_paused = true)]
async fn demotion_picks_the_ready_cluster_with_the_lowest_priority_number() {
    let world = World::manual(1, &["b", "c"]).await;
    world.edit("c", |spec| spec.priority = 1).await;
    for expected in ["c", "b"] {
        assert_eq!(world.preflight("a", None, "valid").await.unwrap().to, id(expected));
        world.isolate(expected);
    }
    assert_refused(world.preflight("a", None, "valid").await, "last_active_cluster", "`a`");
}

#[tokio::test(start_paused = true)]
async fn other_digest_at_the_freeze_rolls_back_and_seeds_the_successor_again() {
    let world = World::witnessed(1).await;
    let operation = world.fail_over_until("a", "b", "frozen").await;
    // The stream fetches a refused unit three times before it asks for a seed.
    world.wires.lock().wrong_digests = vec![world.state("a").mesh.digest(); 3];
    let ended = world.ended("a", &operation).await;
    assert!(
        ended.state == OperationState::Failed && ended.detail.contains("seed"),
        "{ended:?}"
    );
    world.level("a", "b").await;
    assert_eq!(world.seeds("b"), 2);
}

#[tokio::test(start_paused = true)]
async fn failback_over_a_blocked_stream_is_refused_as_lagging() {
    let world = World::manual(1, &["b"]).await;
    world.set("failover.lag_max", 1000).await;
    let operation = world.fail_over_until("a", "b", "frozen").await;
    world.ended("b", &operation).await;
    world.level("b", "a").await;
    world.cut("b", "a");
    world.write("b", 7).await;
    sleep(secs(3) / 2).await;
    assert_refused(
        world.preflight("b", Some("a"), "valid").await,
        "cluster_lagging",
        "7 revisions behind",
    );
}

#[tokio::test(start_paused = true)]
async fn both_clusters_report_a_stuck_hand_over_as_an_outage() {
    let world = World::manual(1, &["b"]).await;
    let outages = || ["a", "b"].map(|name| world.leader(name).replication.local_status().outage);
    let operation = world.fail_over_until("a", "b", "handed_over").await;
    // Probes pass, but no message that carries the hand-over does.
    world.wires.lock().message_bytes_max = Some(256);
    assert_eq!(outages(), [None, None]);
    world.checking(|serving| serving.is_empty(), sleep(secs(16))).await;
    for outage in outages() {
        let expected = "the mesh takes no writes, because the hand-over from a to b is stuck";
        assert_eq!(outage.as_deref(), Some(expected));
    }
    world.wires.lock().message_bytes_max = None;
    world.ended("b", &operation).await;
    world
        .until(5, "the end of the outage", || outages() == [None, None])
        .await;
}

#[tokio::test(start_paused = true)]
async fn only_one_of_two_voters_is_advised_to_take_over_after_a_stuck_hand_over() {
    let world = World::leased(1, &["b"]).await;
    let status = |name| world.leader(name).replication.local_status();
    world.fail_over_until("a", "b", "handed_over").await;
    world.isolate("a");
    sleep(secs(8)).await;
    assert_eq!(status("b").next, "mesh clusters promote b --emergency --dry-run");
    assert_eq!(status("a").next, "mesh clusters promote b --confirm b");
    assert_eq!(status("a").next_fallback(), "mesh replication watch");
}
