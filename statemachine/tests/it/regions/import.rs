//! Import of a cut tail.

use statemachine::{
    CordonPeer, DeregisterPeer, Event, ImportTail,
    ImportVerdict::{
        self, AlreadyApplied, Conflict, NeedsApproval, NoWrite, ProcessedEarlier, Redone, Rejected, Unsupported,
    },
    PatchPeer, UncordonPeer,
    record::Attributes,
};

use super::*;

fn label(n: u8, value: &str) -> Command {
    PatchPeer {
        id: peer_id(n),
        labels: Attributes::from([("rack".into(), value.into())]),
        metadata: Attributes::new(),
        remove_labels: vec!["zone".to_owned()],
        remove_metadata: Vec::new(),
    }
    .into()
}

/// Returns the old active cluster, the promoted one, and the import of `writes`. Both clusters know peers 1 and 2.
fn split(writes: impl IntoIterator<Item = Command>) -> (World, World, ImportTail) {
    let (mut a, mut b) = pair();
    applied(&mut a, register(1));
    applied(&mut a, register(2));
    catch_up(&mut b, &a);
    for (n, write) in (0..).zip(writes) {
        let mut proposal = a.proposal(write);
        proposal.origin.idempotency = key(&format!("k{n}"), n);
        proposal.origin.reason = "fan".to_owned();
        a.propose(proposal);
    }
    let units = units_after(&a, head(&b))
        .map(|recorded| recorded.bytes.to_vec())
        .collect();
    b.run(seize(&b).into()).unwrap();
    (
        a,
        b,
        ImportTail {
            tail: "t1".to_owned(),
            units,
            last: true,
        },
    )
}

fn import(world: &mut World, command: ImportTail) -> Vec<ImportVerdict> {
    let recorded = applied(world, command);
    let Outcome::Applied { events, .. } = &recorded.unit.outcome else {
        panic!("{recorded:?}")
    };
    let Some(Event::TailImported { verdicts, .. }) = events.last() else {
        panic!("{events:?}")
    };
    verdicts.iter().map(|(_, verdict)| *verdict).collect()
}

#[test]
fn import_redoes_writes_in_order_resumes_and_runs_once() {
    let cordon = || CordonPeer { id: peer_id(3) }.into();
    let (a, mut b, tail) = split([
        label(1, "r1"),
        register(3),
        label(3, "r3"),
        cordon(),
        UncordonPeer { id: peer_id(3) }.into(),
        cordon(),
        DeregisterPeer { id: peer_id(2) }.into(),
    ]);
    assert_eq!(
        import(
            &mut b,
            ImportTail {
                units: tail.units[..1].to_vec(),
                last: false,
                ..tail.clone()
            }
        ),
        [Redone]
    );
    assert_eq!(
        import(&mut b, tail.clone()),
        [ProcessedEarlier, Redone, Redone, Redone, Redone, Redone, Redone]
    );
    let [expected, found] = [a.reload(), b.reload()].map(|state| {
        let peers = state.mesh.peers_after(None);
        peers
            .map(|peer| (peer.spec.clone(), peer.status, peer.status_reason.clone()))
            .collect::<Vec<_>>()
    });
    assert_eq!(found, expected);
    assert_eq!(rejected(&b, tail), "tail_already_imported");
}

#[test]
fn import_overwrites_nothing_and_passes_no_rule() {
    let (_, mut b, tail) = split([
        register(5),
        label(1, "old"),
        register(3),
        register(4),
        DeregisterPeer { id: peer_id(2) }.into(),
        set("limits.moves", 7),
        register(1),
    ]);
    let mut retry = b.proposal(register(5));
    retry.origin.idempotency = key("k0", 0);
    b.propose(retry);
    for command in [
        DeregisterPeer { id: peer_id(5) }.into(),
        label(1, "new"),
        register(3),
        set("limits.peers", 3),
        set("approvals.peers.deregister", 1),
    ] {
        applied(&mut b, command);
    }
    let before = b.state.mesh.clone();
    assert_eq!(
        import(&mut b, tail),
        [
            Conflict,
            Conflict,
            AlreadyApplied,
            Rejected,
            NeedsApproval,
            Unsupported,
            NoWrite
        ]
    );
    assert!(b.state.mesh.peers_after(None).eq(before.peers_after(None)));
}

#[test]
fn malformed_import_is_rejected() {
    let (_, b, tail) = split([register(3), register(4)]);
    let reversed = tail.units.iter().rev().cloned().collect();
    for units in [reversed, vec![vec![3, 1, 9]], vec![vec![0; ImportTail::BYTES_MAX + 1]]] {
        assert_eq!(rejected(&b, ImportTail { units, ..tail.clone() }), "invalid_argument");
    }
    assert_eq!(
        rejected(
            &b,
            ImportTail {
                tail: "a\nb".to_owned(),
                ..tail
            }
        ),
        "invalid_argument"
    );
}

#[test]
fn import_skips_splits_and_tokens_still_rise() {
    use crate::{elastic, shards::shard};
    let (mut a, mut b) = pair();
    applied(&mut a, elastic::create(0));
    crate::shards::finish(&mut a, 500);
    catch_up(&mut b, &a);
    let halves = elastic::halve(&a, 0);
    let units = vec![applied(&mut a, halves).bytes.to_vec()];
    b.run(seize(&b).into()).unwrap();
    let (tail, last) = ("t1".to_owned(), true);
    assert_eq!(import(&mut b, ImportTail { tail, units, last }), [Unsupported]);
    assert_eq!(b.state.mesh.shard_count(), 16);
    assert!(b.state.mesh.token(&shard(&b, 0)) > a.state.mesh.token(&shard(&a, 16)));
}
