//! Revocations of credentials, and sessions after history was cut.

use std::fmt::Write as _;

use meshkit_statemachine::{
    BeginSession, Command, Hash, LiftRevocation, REVOCATIONS_MAX, RecoverMesh, RestoreMesh, RevokeCredentials,
    TimelineId,
    codec::{self, Format},
    record::SessionScope,
};

use crate::{
    encodings::{golden, hex},
    world::World,
};

pub fn revoke(subject: &str, not_before_s: Option<u64>) -> Command {
    let subject = subject.to_owned();
    RevokeCredentials { subject, not_before_s }.into()
}

pub fn lift(subject: &str) -> Command {
    let subject = subject.to_owned();
    LiftRevocation { subject }.into()
}

fn begin_session(world: &mut World, n: u8) -> Hash {
    let (id, held, expires_ms) = (Hash([n; 32]), SessionScope::Read, world.now_ms + 60_000);
    world.run(BeginSession { id, held, expires_ms }.into()).unwrap();
    id
}

#[test]
fn revocation_covers_the_current_second_and_never_moves_back() {
    let mut world = World::new();
    let now_s = world.now_ms / 1_000;
    world.run(revoke("bob", None)).unwrap();
    assert_eq!(world.run(revoke("bob", Some(1))).unwrap().unit.changes(), []);
    let reloaded = world.reload();
    let revocation = reloaded.mesh.revocation("bob").unwrap();
    assert!(revocation.covers(None) && revocation.covers(Some(now_s)));
    assert!(!revocation.covers(Some(now_s + 1)));
    world.state.mesh.scrub_memory(&mut |_| true).unwrap();
}

#[test]
fn revocation_ends_the_sessions_of_its_subject_for_good() {
    let mut world = World::new();
    let id = begin_session(&mut world, 1);
    world.run(revoke("bob", None)).unwrap();
    assert!(world.state.mesh.accepted_session(id).is_some());
    world.run(revoke("alice", None)).unwrap();
    world.run(lift("alice")).unwrap();
    assert!(world.state.mesh.accepted_session(id).is_none());
}

#[test]
fn invalid_and_surplus_revocations_are_rejected() {
    let too_early = World::at_level(2).run(revoke("bob", None)).unwrap_err();
    assert_eq!(too_early.code(), "feature_level_too_low");
    let mut world = World::new();
    for n in 0..REVOCATIONS_MAX {
        world.run(revoke(&format!("s{n}"), Some(1))).unwrap();
    }
    for (command, code) in [
        (revoke("s0", Some(world.now_ms / 1_000 + 2)), "invalid_argument"),
        (revoke("", None), "invalid_argument"),
        (revoke("a\0b", None), "invalid_argument"),
        (revoke("system:drain", None), "invalid_argument"),
        (revoke("bob", None), "resource_exhausted"),
        (lift("bob"), "not_found"),
    ] {
        assert_eq!(world.run(command).unwrap_err().code(), code);
    }
    for command in [revoke("s0", None), lift("s1"), revoke("bob", None)] {
        assert_eq!(world.run(command).unwrap().unit.changes().len(), 1);
    }
}

#[test]
fn restore_and_recover_end_earlier_sessions_without_changing_their_records() {
    for (level, restores) in [(2, true), (2, false), (3, true), (3, false)] {
        let mut world = World::at_level(level);
        let old = begin_session(&mut world, 1);
        let (mesh, timeline) = (world.state.mesh.mesh().unwrap().id.clone(), TimelineId(4_242));
        let cluster = if restores { "c9" } else { "c1" }.parse().unwrap();
        let command = match restores {
            true => RestoreMesh {
                mesh,
                cluster,
                timeline,
            }
            .into(),
            false => RecoverMesh {
                mesh,
                cluster,
                timeline,
            }
            .into(),
        };
        world.run(command).unwrap();
        let new = begin_session(&mut world, 2);
        let mesh = &world.state.mesh;
        assert!(mesh.accepted_session(old).is_none() && mesh.session(old).is_some());
        assert!(mesh.accepted_session(new).is_some());
    }
}

#[test]
fn encodings_of_revocations() {
    let (mut world, mut text) = (World::at_level(3), String::new());
    for command in [revoke("bob", Some(1)), lift("bob")] {
        let (action, bytes) = (command.handler().action(), codec::encode(Format::Entry, &command));
        let recorded = world.run(command).unwrap();
        writeln!(text, "{action} {} {}", hex(&bytes), hex(&recorded.bytes)).unwrap();
    }
    golden("level-3-revocations.txt", &text);
}
