//! A mesh below the minimum feature level: the leader raises it, and the other loops wait for that.

use statemachine::{FEATURE_LEVEL_MIN, record::ClusterPhase};

use super::*;

impl Fixture {
    /// Lets the loops do all that they can, and returns the feature level.
    async fn settled_level(&self) -> u32 {
        sleep(Duration::from_secs(20)).await;
        self.mesh().feature_level()
    }

    /// Returns the actors of the units with an action.
    fn actors_of(&self, action: &str) -> Vec<String> {
        let view = self.node.handle.view();
        let units = view.units(Revision(1)..=view.position().revision, 1_000).unwrap();
        let found = units.iter().filter(|recorded| recorded.unit.action == action);
        found.map(|recorded| recorded.unit.origin.actor.clone()).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn level_is_raised_to_the_minimum_without_approval_once_the_member_supports_it() {
    for level in 2..FEATURE_LEVEL_MIN {
        let old = Fixture::found(level).await;
        old.set(&[("approvals.upgrade.finalize", 3)]).await;
        assert_eq!(old.settled_level().await, level);
        assert_eq!(old.mesh().checkpoint_count(), 0, "the other loops wait");

        let upgraded = old.reboot().await;
        assert_eq!(upgraded.settled_level().await, FEATURE_LEVEL_MIN);
        assert_eq!(upgraded.actors_of("upgrade.finalize"), ["system:upgrade"]);
        assert!(upgraded.mesh().checkpoint_count() > 0, "the other loops run");
    }
}

#[tokio::test(start_paused = true)]
async fn mesh_at_the_minimum_level_is_left_to_the_operator() {
    let upgraded = Fixture::found(FEATURE_LEVEL_MIN).await.reboot().await;
    assert_eq!(upgraded.settled_level().await, FEATURE_LEVEL_MIN);
    assert!(upgraded.actors_of("upgrade.finalize").is_empty());
}

async fn upgraded_beside_west() -> Fixture {
    let old = Fixture::found(FEATURE_LEVEL_MIN - 1).await;
    old.enroll_west().await;
    old.reboot().await
}

#[tokio::test(start_paused = true)]
async fn raise_waits_until_an_enrolled_cluster_reports_that_it_supports_the_level() {
    let fixture = upgraded_beside_west().await;
    assert_eq!(fixture.settled_level().await, FEATURE_LEVEL_MIN - 1);

    for reported in [FEATURE_LEVEL_MIN - 1, FEATURE_LEVEL_MIN] {
        *fixture.cluster_levels.lock() = vec![(id("west"), reported)];
        assert_eq!(fixture.settled_level().await, reported);
    }
}

#[tokio::test(start_paused = true)]
async fn raise_does_not_wait_for_a_cluster_in_maintenance() {
    let fixture = upgraded_beside_west().await;
    assert_eq!(fixture.settled_level().await, FEATURE_LEVEL_MIN - 1);

    let give_up = ApplyCluster {
        id: id("west"),
        spec: fixture.mesh().cluster(&id("west")).unwrap().spec.clone(),
        state: Some(ClusterPhase::Maintenance),
    };
    fixture.commit(give_up).await;
    assert_eq!(fixture.settled_level().await, FEATURE_LEVEL_MIN);
}
