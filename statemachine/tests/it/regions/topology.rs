//! Enrolment, voters, the witness, and holds on history.

use statemachine::{CompactHistory, RestoreMesh, RollbackConfig};

use super::*;

#[test]
fn descriptors_alone_create_no_topology_and_no_gate() {
    let mut world = World::new();
    describe(&mut world, "c1", Fencing::Lease, None);
    describe(&mut world, "west", Fencing::Lease, None);
    applied(&mut world, witness(None));
    assert_eq!((world.state.role(), world.state.mesh.topology()), (Role::Active, None));
    assert!(world.state.mesh.wanted_voters().is_empty());
    assert_eq!(rejected(&World::at_level(2), enroll("c1")), "feature_level_too_low");
}

#[test]
fn enrolment_is_checked_and_never_reuses_a_slot() {
    let (mut a, _) = pair();
    assert!(applied(&mut a, enroll("west")).unit.changes().is_empty());
    assert_eq!(rejected(&a, enroll("north")), "not_found");
    for api_endpoints in [vec!["no port".to_owned()], vec!["h:1".to_owned(); 33]] {
        assert_eq!(
            rejected(
                &a,
                EnrollCluster {
                    api_endpoints,
                    ..enroll("west")
                }
            ),
            "invalid_argument"
        );
    }
    for n in 3..=9 {
        describe(&mut a, &format!("c{n}"), Fencing::Manual, None);
        assert_eq!(a.run(enroll(&format!("c{n}")).into()).is_ok(), n <= 8);
    }
    describe(&mut a, "c8", Fencing::Manual, Some(ClusterPhase::Maintenance));
    applied(&mut a, enroll("c9"));
    assert_eq!(
        (a.state.mesh.slot_of(&id("c9")), a.state.mesh.enrolled(&id("c8"))),
        (9, None)
    );
}

#[test]
fn voters_change_one_joint_step_at_a_time() {
    let (mut a, _) = pair_with_lease(None);
    let outdated = change_voters(&a);
    applied(&mut a, witness(Some("w.example:1")));
    assert_eq!(rejected(&a, outdated.clone()), "topology_changed");
    a.run(change_voters(&a).into()).unwrap();
    assert_eq!(voters(&a).sets().map(|set| set.len()).collect::<Vec<_>>(), [2, 3]);
    describe(&mut a, "west", Fencing::Manual, Some(ClusterPhase::Maintenance));
    assert_eq!(rejected(&a, change_voters(&a)), "topology_changed");
    assert_eq!(
        rejected(
            &a,
            SettleVoters {
                version: outdated.version
            }
        ),
        "topology_changed"
    );
    a.run(
        SettleVoters {
            version: voters(&a).version,
        }
        .into(),
    )
    .unwrap();
    assert_eq!((voters(&a).current.len(), a.state.mesh.wanted_voters().len()), (3, 2));
    applied(&mut a, witness(None));
    assert!(a.state.mesh.wanted_voters().is_empty());
}

#[test]
fn witness_survives_other_settings_but_not_a_restore() {
    let mut world = World::new();
    name_cluster(&mut world, "c1");
    assert_eq!(rejected(&world, witness(Some("no port"))), "invalid_argument");
    applied(&mut world, witness(Some("w.example:1")));
    applied(&mut world, set("approvals.clusters.apply", 1));
    stage(&mut world, witness(None));
    let overrides = [("approvals.clusters.apply".to_owned(), 2)].into();
    applied(
        &mut world,
        RollbackConfig {
            to: Revision(1),
            overrides,
        },
    );
    assert_eq!(world.reload().mesh.witness(), Some("w.example:1"));
    let mut copy = replica(&world, "south");
    applied(
        &mut copy,
        RestoreMesh {
            mesh: "m1".parse().unwrap(),
            cluster: id("south"),
            timeline: TimelineId(9),
        },
    );
    assert_eq!(
        (copy.state.role(), copy.state.mesh.witness(), copy.state.mesh.topology()),
        (Role::Active, None, None)
    );
}

#[test]
fn hold_blocks_compaction_until_it_ends_or_expires() {
    let (mut a, _) = pair();
    assert_eq!(rejected(&a, progress(Some(Revision(99)))), "invalid_argument");
    assert_eq!(
        rejected(
            &a,
            RecordProgress {
                id: id("c1"),
                ..progress(None)
            }
        ),
        "topology_changed"
    );
    applied(&mut a, progress(Some(Revision(3))));
    a.run(a.checkpoint(Revision(3))).unwrap();
    let compact = |to| CompactHistory {
        mesh: "m1".parse().unwrap(),
        to: Revision(to),
        to_mesh_time_ms: 0,
    };
    applied(&mut a, compact(3));
    assert_eq!(rejected(&a, compact(4)), "history_held");
    let mut ended = a.clone();
    applied(&mut ended, progress(None));
    a.now_ms += a.state.mesh.settings().replication_hold_ms;
    for mut world in [a, ended] {
        applied(&mut world, compact(4));
        assert_eq!(world.state.mesh.floor(), Revision(4));
    }
}
