//! The secret from which forwarding keys derive.

use statemachine::{CreateMeshSecret, FinalizeUpgrade, RecoverMesh, RestoreMesh, TimelineId, record::MeshSecret};

use crate::{
    joining::{refusal, run},
    world::World,
};

pub fn create(byte: u8) -> CreateMeshSecret {
    CreateMeshSecret {
        secret: MeshSecret([byte; 32]),
    }
}

#[test]
fn first_secret_stays_through_restarts_restores_and_recoveries() {
    let mut world = World::at_level(5);
    let mesh = world.state.mesh.mesh().unwrap().id.clone();
    assert_eq!(refusal(&mut world, create(1)), "feature_level_too_low");
    run(
        &mut world,
        FinalizeUpgrade {
            mesh: mesh.clone(),
            to: 6,
        },
    );
    assert_eq!(run(&mut world, create(2)), 1);
    assert_eq!(run(&mut world, create(3)), 0);

    world.state = world.reload();
    run(
        &mut world,
        RestoreMesh {
            mesh: mesh.clone(),
            cluster: "c2".parse().unwrap(),
            timeline: TimelineId(7),
        },
    );
    run(
        &mut world,
        RecoverMesh {
            mesh,
            cluster: "c2".parse().unwrap(),
            timeline: TimelineId(8),
        },
    );
    assert_eq!(world.reload().mesh.mesh().unwrap().secret, Some(create(2).secret));
}

#[test]
fn debug_output_hides_the_secret() {
    let mut world = World::new();
    let recorded = world.run(create(171).into()).unwrap();
    for text in [format!("{:?}", create(171)), format!("{:?}", recorded.unit)] {
        assert!(text.contains("MeshSecret(..)") && !text.contains("171, 171"), "{text}");
    }
}
