//! The loops that begin moves share one memory of failures.

use statemachine::{
    CreateNamespace, EndMoveStep, ReshapeNamespace, StepEnd,
    load::Loads,
    plan::reshape,
    presence::{ShardCall, ShardFailure},
};

use super::*;
use crate::world::{namespace, spec};

impl Fixture {
    async fn register(&self, number: u8) {
        let spec = self.mesh().peer(&peer(0)).unwrap().spec.clone();
        self.commit(RegisterPeer { id: peer(number), spec }).await;
    }

    /// Plays peers that acknowledge every step, and can start no shard. Returns the number of acknowledgements.
    async fn fail_starts_for(&self, seconds: u64) -> usize {
        let mut steps = 0;
        for _ in 0..4 * seconds {
            let (mesh, now_ms) = (self.mesh(), self.node.handle.mesh_time_ms().unwrap());
            for one in mesh.peers_after(None) {
                let failures = mesh.owned_by(&one.id).map(|id| ShardFailure {
                    id: id.clone(),
                    call: ShardCall::Start,
                    error: "no disk".to_owned(),
                });
                let report = Report {
                    failures: failures.collect(),
                    ..Report::default()
                };
                self.loops
                    .heartbeats()
                    .record_heartbeat(&one.id, ReplicatedHealth::of(one), now_ms, report)
                    .unwrap();
            }
            for shard in mesh.moving_shards() {
                let (id, moving) = (shard.id.clone(), shard.moving.as_ref().unwrap());
                let (begun, step, end, by) = (moving.begun, moving.step, StepEnd::Acknowledged, None);
                self.commit(EndMoveStep {
                    id,
                    begun,
                    step,
                    end,
                    by,
                })
                .await;
                steps += 1;
            }
            sleep(Duration::from_millis(250)).await;
        }
        steps
    }
}

#[tokio::test(start_paused = true)]
async fn reshape_moves_no_shard_that_waits_after_a_failed_start() {
    let fixture = Fixture::start().await;
    fixture.set(&[("rebalance.newcomers", 0)]).await;
    fixture.register(1).await;
    fixture.fail_starts_for(2).await;
    let (id, spec) = (namespace(0), spec(6, 0));
    fixture
        .commit(CreateNamespace {
            id: id.clone(),
            spec: spec.clone(),
        })
        .await;
    // After this time, each shard has failed five times, and waits for 80 s.
    assert!(fixture.fail_starts_for(90).await > 0);
    fixture.register(2).await;
    fixture.fail_starts_for(2).await;
    let mesh = fixture.mesh();
    let target = reshape::target(&mesh, mesh.namespace(&id).unwrap(), &spec, &Loads::default(), &|| true).unwrap();
    fixture
        .commit(ReshapeNamespace {
            id,
            spec,
            target,
            moved_permille_max: Some(1_000),
        })
        .await;
    assert_eq!(fixture.fail_starts_for(10).await, 0);
    assert_eq!(fixture.mesh().running_operation_count(), 1);
}
