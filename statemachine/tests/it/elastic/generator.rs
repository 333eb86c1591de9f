//! Random commands on an elastic namespace for the property tests, and the invariants of ranges and tokens.

use std::collections::BTreeSet;

use proptest::prelude::*;
use statemachine::{
    Command, HoldAction, HoldShard, MeshState, MoveShard, NamespaceId, Placement, RestoreMesh, ShapeNamespace,
    TimelineId, load::Loads, plan::readers::removals, record::NamespacePhase,
};

use super::*;
use crate::shards::observe;

/// The other generators use lower numbers.
const PEERS: [u8; 3] = [10, 11, 12];

/// Each `u64` is a hash that selects a shard, and each `u8` is a peer.
#[derive(Debug, Clone, Copy)]
pub enum ElasticStep {
    Isolate(u64),
    Halve(u64),
    Merge(u64),
    Read(u64, u8),
    Move(u64, u8),
    EndMoveStep(StepEnd),
    Hold(u64, HoldAction),
    /// Lets the peer leave. The next step that needs the peer takes its name over.
    Leave(u8),
    LimitReaders(u32),
    RemoveReaders,
    Restore,
}

pub fn pages() -> NamespaceId {
    "pages".parse().unwrap()
}

pub fn step() -> impl Strategy<Value = ElasticStep> {
    use ElasticStep::*;
    let hash = || prop_oneof![any::<u64>(), 0_u64..3, u64::MAX - 2..=u64::MAX];
    let peer = || prop::sample::select(&PEERS[..]);
    let holds = vec![
        HoldAction::Pause,
        HoldAction::Resume,
        HoldAction::Disable,
        HoldAction::Enable,
    ];
    prop_oneof![
        4 => hash().prop_map(Isolate),
        4 => hash().prop_map(Halve),
        8 => hash().prop_map(Merge),
        4 => (hash(), peer()).prop_map(|(hash, peer)| Read(hash, peer)),
        5 => (hash(), peer()).prop_map(|(hash, peer)| Move(hash, peer)),
        6 => Just(EndMoveStep(StepEnd::Acknowledged)),
        1 => Just(EndMoveStep(StepEnd::Cancelled)),
        1 => (hash(), prop::sample::select(holds)).prop_map(|(hash, hold)| Hold(hash, hold)),
        1 => peer().prop_map(Leave),
        1 => (0_u32..3).prop_map(LimitReaders),
        1 => Just(RemoveReaders),
        1 => Just(Restore),
    ]
}

/// Returns the next command that sets up the namespace with its first owner and the peer, if one is needed.
fn set_up(mesh: &MeshState, peer: u8) -> Option<Command> {
    let Some(namespace) = mesh.namespace(&pages()) else {
        let mut command = create(0);
        command.create.create.id = pages();
        return Some(command.into());
    };
    for peer in [PEERS[0], peer]
        .into_iter()
        .filter(|_| namespace.phase != NamespacePhase::Deleting)
    {
        match mesh.peer(&peer_id(peer)).map(|peer| peer.health) {
            None | Some(Health::Dead) => return Some(join_with_ranges(peer, 1).into()),
            Some(from @ (Health::Unknown | Health::Suspect)) => {
                return Some(observe(&peer_id(peer), from, Health::Alive));
            }
            Some(Health::Alive) => {}
        }
    }
    let placement = Placement {
        owner: Some(peer_id(PEERS[0])),
        replicas: Vec::new(),
    };
    let (operation, placements) = (namespace.operation.clone()?, vec![placement; 16]);
    Some(
        ShapeNamespace {
            operation,
            done: 0,
            placements,
        }
        .into(),
    )
}

pub fn command(step: ElasticStep, world: &World) -> Option<Command> {
    let mesh = &world.state.mesh;
    let peer = match step {
        ElasticStep::Read(_, peer) | ElasticStep::Move(_, peer) | ElasticStep::Leave(peer) => peer,
        _ => PEERS[0],
    };
    if let Some(command) = set_up(mesh, peer) {
        return Some(command);
    }
    let at = |hash| mesh.shard_at(mesh.namespace(&pages())?, hash);
    let split = |shard: &Shard, cuts| SplitShard {
        id: shard.id.clone(),
        epoch: shard.epoch,
        cuts,
    };
    Some(match step {
        ElasticStep::Isolate(hash) => split(at(hash)?, at(hash)?.range?.cuts_around(hash, 64)).into(),
        ElasticStep::Halve(hash) => split(at(hash)?, vec![at(hash)?.range?.middle_cut(64)?]).into(),
        ElasticStep::Merge(hash) => {
            let (left, right) = (at(hash)?, mesh.next_shard(at(hash)?)?);
            MergeShards {
                left: left.id.clone(),
                right: right.id.clone(),
                epochs: (left.epoch, right.epoch),
            }
            .into()
        }
        ElasticStep::Read(hash, peer) => SetReaders {
            id: at(hash)?.id.clone(),
            version: at(hash)?.meta.version,
            readers: vec![peer_id(peer)],
        }
        .into(),
        ElasticStep::Move(hash, to) => MoveShard {
            id: at(hash)?.id.clone(),
            to: peer_id(to),
        }
        .into(),
        ElasticStep::EndMoveStep(end) => {
            let shard = mesh.moving_shards().find(|shard| shard.range.is_some())?;
            let (id, moving) = (shard.id.clone(), shard.moving.as_ref()?);
            let (begun, step, by) = (moving.begun, moving.step, None);
            statemachine::EndMoveStep {
                id,
                begun,
                step,
                end,
                by,
            }
            .into()
        }
        ElasticStep::Hold(hash, hold) => HoldShard {
            id: at(hash)?.id.clone(),
            hold,
        }
        .into(),
        ElasticStep::Leave(peer) => leave(peer, 1).into(),
        ElasticStep::LimitReaders(max) => SetElasticPolicy {
            id: pages(),
            ..limit_readers(max)
        }
        .into(),
        ElasticStep::RemoveReaders => removals(mesh, &Loads::default()).next()?.into(),
        ElasticStep::Restore => RestoreMesh {
            mesh: mesh.mesh()?.id.clone(),
            cluster: mesh.mesh()?.timeline()?.cluster.clone(),
            timeline: TimelineId(1000 + u128::from(mesh.position().revision.0)),
        }
        .into(),
    })
}

/// Checks one commit against the records alone, without the index of ranges.
pub fn assert_invariants(before: &MeshState, after: &MeshState) {
    let id = pages();
    let Some(namespace) = after.namespace(&id).filter(|one| one.phase == NamespacePhase::Active) else {
        return;
    };
    let mut shards: Vec<&Shard> = after.shards_of(&id).map(|shard| &**shard).collect();
    assert_eq!(after.shard_count_of(namespace) as usize, shards.len());
    assert_eq!(after.shard_number_end(namespace), shards.last().unwrap().id.index + 1);
    let used: BTreeSet<u32> = before.shards_of(&id).map(|shard| shard.id.index).collect();
    let added = shards
        .iter()
        .map(|shard| shard.id.index)
        .filter(|number| !used.contains(number));
    let lowest_free = (0..).filter(|number| !used.contains(number));
    assert!(added.zip(lowest_free).all(|(added, free)| added == free));
    shards.sort_by_key(|shard| shard.range);
    let mut next = 0;
    for shard in shards {
        let range = shard.range.unwrap();
        assert_eq!(u128::from(range.first), next, "a gap or an overlap before {shard:?}");
        next += range.width();
        assert_eq!(
            [range.first, range.last].map(|hash| after.shard_at(namespace, hash)),
            [Some(shard); 2]
        );
        assert!(
            shard.owner.iter().all(|owner| !shard.readers.contains(owner)),
            "{shard:?}"
        );
        for old in before.shards_of(&id).filter(|old| old.range.unwrap().overlaps(range)) {
            let is_same = (&old.id, old.range, &old.owner) == (&shard.id, shard.range, &shard.owner);
            let (was, is) = (before.token(old), after.token(shard));
            assert!(is > was || (is_same && is == was), "{old:?} became {shard:?}");
            assert!(old.id == shard.id || old.owner == shard.owner, "a resize moved {old:?}");
        }
    }
    assert_eq!(next, HashRange::ALL.width());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn ranges_cover_every_hash_once_and_no_token_falls(steps in prop::collection::vec(step(), 1..200)) {
        let mut world = World::new();
        for step in steps {
            let Some(command) = command(step, &world) else { continue };
            let before = world.state.mesh.clone();
            world.propose(world.proposal(command));
            assert_invariants(&before, &world.state.mesh);
        }
        scrub(&world);
        prop_assert_eq!(world.reload().mesh.scrub_memory(&mut |_| true), Ok(()));
    }
}
