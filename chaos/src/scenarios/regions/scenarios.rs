//! Scripted failovers from east to west: one for each row of the crash table, and a few more.

use std::time::Duration;

use api_client::methods;
use clap::ValueEnum;
use proto::v1::{
    self,
    operation::State::{Failed, Succeeded},
};
use statemachine::{NodeId, Role};

use super::{
    World, advice,
    faults::{self, Fault},
    operator::WRITE_TIMEOUT,
    step::Step,
    workload::Service,
};
use crate::world::{
    Result, clock, ensure,
    layout::{
        Host, Layout,
        Region::{self, East, South, West},
    },
    operator::Promotion,
};

/// The longest time that writes may be frozen, with a margin for the commit that ends it.
const FREEZE_MAX: Duration = Duration::from_secs(11);
/// The longest time that a write may take during a planned failover.
const CALL_MAX: Duration = Duration::from_secs(4);

/// A scripted scenario. The name gives the last step of the failover, and then the failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// A planned failover and a failback, without faults. No shard stops.
    Planned,
    /// The source is cut off with its writers, and replaced. It returns with a tail.
    Emergency,
    /// The target fails before the freeze. Writes are never frozen.
    BegunTargetLost,
    /// The next leader of the source completes the failover.
    FrozenLeaderLost,
    /// The source returns after the freeze has expired, and takes writes again.
    FrozenSourceRestarted,
    /// The source lifts the freeze, and the operation fails with a reason.
    FrozenLinkCut,
    /// The source lifts the freeze while the target is down.
    FrozenTargetLost,
    /// The source lifts the freeze, and the target is seeded again.
    FrozenDigestDiffers,
    /// The source's leader fails while its followers hold the uncommitted hand-over. It is committed.
    ProposedEntrySurvives,
    /// The source's leader fails while it alone holds the hand-over. The freeze is lifted.
    ProposedEntryLost,
    /// The target gets the hand-over from a follower of the source.
    HandedOverViaFollower,
    /// The target gets the hand-over from the witness.
    HandedOverViaWitness,
    /// No cluster takes writes until the operator carries the hand-over.
    HandedOverViaOperator,
    /// The target is promoted in an emergency. The tail is the hand-over alone.
    HandedOverSourceLost,
    /// The target elects a leader and is active.
    ReplicatedLeaderLost,
    /// The target is active without the source.
    ReplicatedSourceLost,
    /// The target loses its disks, and the source is promoted in an emergency.
    TargetDestroyed,
    /// The target loses its disks, and a third cluster is promoted in an emergency.
    TargetDestroyedThirdPromoted,
    /// The target fails right after an emergency promotion. The source reclaims the mesh without loss.
    SeizedTargetLost,
    /// The source reclaims the mesh and fails. A third cluster is promoted before it has replicated the new epoch.
    ReclaimedThirdPromoted,
    /// Three storms of overlapping faults and promotions, on the seed's layout.
    Storms,
    /// Operators follow every region's advice, in outages at each step of a failover, on the seed's layout.
    Advice,
}

impl Scenario {
    pub(super) fn layout(self, seed: u64) -> Layout {
        Layout(match self {
            Self::Storms | Self::Advice => return faults::layout(seed),
            Self::FrozenLeaderLost
            | Self::ProposedEntrySurvives
            | Self::ProposedEntryLost
            | Self::HandedOverViaFollower => [3, 1, 0],
            Self::ReplicatedLeaderLost => [1, 3, 0],
            Self::TargetDestroyedThirdPromoted | Self::ReclaimedThirdPromoted => [1, 1, 1],
            _ => [1, 1, 0],
        })
    }

    pub(super) fn play(self, world: &mut World, seed: u64) -> Result {
        match self {
            Self::Planned => planned(world),
            Self::Emergency => emergency(world),
            Self::BegunTargetLost => begun_target_lost(world),
            Self::FrozenLeaderLost => leader_lost(world, Step::Frozen, East),
            Self::FrozenSourceRestarted => frozen_source_restarted(world),
            Self::FrozenLinkCut => freeze_lifted(world, |world| world.cut_link(East, West)),
            Self::FrozenTargetLost => freeze_lifted(world, |world| _ = world.lose_region(West)),
            Self::FrozenDigestDiffers => frozen_digest_differs(world),
            Self::ProposedEntrySurvives => proposed(world, true),
            Self::ProposedEntryLost => proposed(world, false),
            Self::HandedOverViaFollower => via_follower(world),
            Self::HandedOverViaWitness => via_witness(world),
            Self::HandedOverViaOperator => via_operator(world),
            Self::HandedOverSourceLost => handed_over_source_lost(world),
            Self::ReplicatedLeaderLost => leader_lost(world, Step::HandOverReplicated, West),
            Self::ReplicatedSourceLost => replicated_source_lost(world),
            Self::TargetDestroyed => target_destroyed(world, East),
            Self::TargetDestroyedThirdPromoted => target_destroyed(world, South),
            Self::SeizedTargetLost => seized_target_lost(world),
            Self::ReclaimedThirdPromoted => reclaimed_third_promoted(world),
            Self::Storms => faults::play(world, vec![Fault::Storm; 3]),
            Self::Advice => advice::play(world, seed),
        }
    }
}

fn planned(world: &mut World) -> Result {
    world.workload.checker.require_all_served();
    let starts = world.workload.checker.observations().starts;
    world.hand_over(West)?;
    // Longer than a peer's lease, so west has to renew them all.
    world.advance(Duration::from_secs(12))?;
    let request = v1::FailbackClusterRequest {
        confirm: East.to_string(),
        ..Default::default()
    };
    world.call::<methods::FailbackCluster>(West, request)??;
    world.expect_failover(Succeeded, East)?;
    world.settle()?;
    let seen = world.workload.checker.observations();
    ensure(
        seen.starts == starts && seen.unserved_longest_ms == 0,
        &format!("a shard stopped: {seen:?}"),
    )?;
    let acks = world.workload.ledger.acks.lock();
    let slow = acks
        .iter()
        .find(|ack| ack.service == Service::Write && ack.received - ack.sent > CALL_MAX);
    ensure(slow.is_none(), &format!("a write took too long: {slow:?}"))
}

fn emergency(world: &mut World) -> Result {
    // Every prober asks its node at least once while the mesh is healthy.
    world.advance(Duration::from_secs(2))?;
    world.isolate(East);
    let cut_at = clock::now();
    world.take_over(West)?;
    world.advance(Duration::from_secs(5))?;
    let has_tail = world
        .workload
        .has_write(cut_at, |ack| ack.sent > cut_at && ack.region == Some(East));
    ensure(has_tail, "east acknowledged no write while it was cut off")
}

fn begun_target_lost(world: &mut World) -> Result {
    world.run_to(Step::Begun, West)?;
    world.lose_region(West);
    world.run_until(WRITE_TIMEOUT, "the next step", |world| {
        world.is_frozen(East) || world.failover_step(East).is_none()
    })?;
    ensure(!world.is_frozen(East), "east froze writes for a target that is down")?;
    world.expect_failover(Failed, East)
}

fn leader_lost(world: &mut World, step: Step, region: Region) -> Result {
    world.run_to(step, West)?;
    world.power_off(&[world.leader(region)?.0]);
    world.expect_failover(Succeeded, West)
}

fn frozen_source_restarted(world: &mut World) -> Result {
    world.run_to(Step::Frozen, West)?;
    world.lose_region(East);
    world.advance(FREEZE_MAX)?;
    world.heal()?;
    // Mesh time decides if the freeze has expired, so both ends are correct.
    world.failover_result()?;
    world.wait_for_write(world.observer.active())
}

fn freeze_lifted(world: &mut World, fault: impl FnOnce(&mut World)) -> Result {
    world.run_to(Step::Frozen, West)?;
    fault(world);
    world.run_until(FREEZE_MAX, "the freeze to end", |world| !world.is_frozen(East))?;
    world.expect_failover(Failed, East)
}

fn frozen_digest_differs(world: &mut World) -> Result {
    let seeded_at = world.observer.seeded_at(West);
    freeze_lifted(world, |world| {
        for machine in world.machines_of(West) {
            machine.instruments.lock().wrong_digest_at = Some(world.observer.position(East).revision);
        }
    })?;
    world.run_until(WRITE_TIMEOUT, "west to be seeded again", |world| {
        world.observer.seeded_at(West) > seeded_at
    })
}

/// Stops east's leader between proposing and committing the hand-over.
fn proposed(world: &mut World, survives: bool) -> Result {
    // Without writers, the next entry after the freeze is the hand-over.
    world.workload.set_quiet(true);
    world.run_to(Step::FreezeReplicated, West)?;
    let (leader, before) = world.leader(East)?;
    world.run_until(FREEZE_MAX, "the proposal of the hand-over", |world| {
        world
            .leader(East)
            .is_ok_and(|(_, status)| status.last_log_index > before.last_log_index)
    })?;
    let cluster = world.layout.nodes(East);
    if survives {
        world.cut_one_way(&cluster, &[leader]);
    } else {
        world.cut_one_way(&[leader], &cluster);
    }
    // The next leader does not hear from west, so it cannot propose a hand-over of its own.
    world.cut_link(East, West);
    world.advance(Duration::from_millis(50))?;
    ensure(world.is_frozen(East), "the hand-over was committed before the fault")?;
    world.power_off(&[leader]);
    world.workload.set_quiet(false);
    world.run_until(WRITE_TIMEOUT, "east's log to decide", |world| !world.is_frozen(East))?;
    let decision = world.observer.units.get(&world.observer.position(East));
    let proposer = decision
        .map(|unit| unit.recorded.unit.origin.node)
        .map(|NodeId(id)| Host::Node(East, id));
    ensure(
        (proposer == Some(leader)) == survives,
        &format!("{proposer:?} ended the freeze"),
    )?;
    if survives {
        world.expect_failover(Succeeded, West)
    } else {
        world.expect_failover(Failed, East)
    }
}

fn via_follower(world: &mut World) -> Result {
    world.run_to(Step::HandedOver, West)?;
    world.cut(&[world.leader(East)?.0], &world.layout.nodes(West));
    world.cut(&world.layout.nodes(East), &[Host::Witness]);
    world.expect_failover(Succeeded, West)
}

fn via_witness(world: &mut World) -> Result {
    world.run_to(Step::HandedOver, West)?;
    world.cut_link(East, West);
    world.expect_failover(Succeeded, West)
}

fn via_operator(world: &mut World) -> Result {
    world.run_to(Step::HandedOver, West)?;
    world.isolate(East);
    let positions = |world: &World| [East, West].map(|region| world.observer.position(region));
    let before = positions(world);
    world.advance(FREEZE_MAX)?;
    ensure(
        positions(world) == before,
        "a cluster committed before west had the hand-over",
    )?;
    let signed = world.call::<methods::GetHandOver>(East, Default::default())??.signed;
    let request = v1::DeliverHandOverRequest {
        signed,
        ..Default::default()
    };
    world.call::<methods::DeliverHandOver>(West, request)??;
    world.expect_failover(Succeeded, West)
}

fn handed_over_source_lost(world: &mut World) -> Result {
    world.run_to(Step::HandedOver, West)?;
    let hand_over = world.observer.position(East).revision.0;
    world.lose_region(East);
    world.take_over(West)?;
    world.settle()?;
    let tail: Vec<_> = world.list_tails()?.iter().map(|entry| entry.revision).collect();
    ensure(
        tail == [hand_over],
        &format!("the tail is {tail:?}, and the hand-over {hand_over}"),
    )
}

fn replicated_source_lost(world: &mut World) -> Result {
    world.run_to(Step::HandOverReplicated, West)?;
    world.lose_region(East);
    world.expect_failover(Succeeded, West)
}

fn target_destroyed(world: &mut World, successor: Region) -> Result {
    world.run_to(Step::HandedOver, West)?;
    world.destroy(West);
    world.advance(Duration::from_secs(2))?;
    ensure(
        world.observer.role(East) == Role::Passive,
        "east took the hand-over back by itself",
    )?;
    world.promote(successor, Promotion::Lossy)??;
    world.wait_for_write(successor)?;
    world.settle()?;
    ensure(world.list_tails()?.is_empty(), "history was cut off")
}

fn seized_target_lost(world: &mut World) -> Result {
    world.run_to(Step::Seized, West)?.abort();
    world.lose_region(West);
    world.network.heal();
    world.wait_for_write(East)?;
    world.settle()?;
    ensure(
        world.observer.active() == East,
        "the abandoned promotion displaced east",
    )
}

fn reclaimed_third_promoted(world: &mut World) -> Result {
    let epoch = |world: &World, region| world.observer.state(region).map(|state| state.mesh.epoch());
    let old = epoch(world, East);
    world.run_to(Step::Voted, West)?.abort();
    world.power_off(&world.layout.nodes(West));
    world.heal()?;
    world.cut_link(East, South);
    world.run_until(WRITE_TIMEOUT, "west to replicate the reclaim", |world| {
        epoch(world, West) > old
    })?;
    world.isolate(East);
    ensure(epoch(world, South) == old, "south already has the new epoch")?;
    world.take_over(South)?;
    world.settle()
}
