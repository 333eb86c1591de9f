//! Checkpoints across a hand-over from cluster `c1` to `c2`.

use statemachine::{
    Change, ClusterId, Epoch, MeshId, Outcome, Record, Revision, Timeline, TimelineId,
    record::{Mesh, Meta},
};

use super::{Authority, broken, edited_trail, ok, verify};

#[test]
fn checkpoint_must_be_signed_by_the_cluster_of_its_timeline() {
    let timeline = |id, cluster| Timeline {
        id: TimelineId(id),
        epoch: Epoch(1),
        parent: None,
        fork: Revision(0),
        cluster: ok(ClusterId::new(cluster)),
    };
    let mesh = Mesh {
        id: ok(MeshId::new("m1")),
        timelines: vec![timeline(7, "c1"), timeline(8, "c2")],
        floor: Revision(1),
        feature_level: 3,
        meta: Meta::default(),
        secret: None,
    };
    let records = edited_trail(6, |unit| {
        if unit.position.revision.0 >= 4 {
            unit.position.timeline = TimelineId(8);
        }
        if let (4, Outcome::Applied { changes, .. }) = (unit.position.revision.0, &mut unit.outcome) {
            let after = Some(Record::Mesh(mesh.clone().into()));
            changes.push(Change { before: None, after });
        }
    });
    let ca = Authority::new();
    let by = |cluster: &str, revision: u64| {
        let hash = &records[revision as usize - 1].hash;
        ca.sign(&format!("spiffe://m1/cluster/{cluster}/node/1"), revision, hash)
    };
    assert_eq!(
        ok(verify(&ca, &records, vec![by("c1", 3), by("c2", 4)], &[])).checkpoints,
        2
    );
    broken(
        verify(&ca, &records, vec![by("c2", 3)], &[]),
        3,
        "cluster c1 was active",
    );
    broken(
        verify(&ca, &records, vec![by("c1", 5)], &[]),
        5,
        "cluster c2 was active",
    );
    // The anchor of a pruned trail, and a part that names no timeline.
    broken(
        verify(&ca, &records[2..], vec![by("c2", 2)], &[]),
        2,
        "signed by cluster c2",
    );
    broken(
        verify(&ca, &records[4..], vec![by("c2", 5), by("c1", 6)], &[]),
        6,
        "signed by cluster c1",
    );
}
