//! Leases that namespaces declare: through changes, deletions, a lagging passive cluster and a lost history.
//!
//! Each service has one peer with the service's name.

use statemachine::{
    CreateNamespace, CreateNamespaceWithRules, CreateServiceNamespace, DeleteNamespace, Hash, JoinPeer, PeerId,
    RulesChange, SetNamespaceRules,
    record::{Health, NamespacePhase, Ownership, RebalancePolicy},
    requests::Rules,
};

use super::*;
use crate::world::spec;

/// After this many seconds, an earlier lease no longer counts.
const LOOKBACK_S: u64 = 125;

impl Fixture {
    async fn create(&self, namespace: &str, service: &str, lease_s: Option<u64>) {
        let create = CreateServiceNamespace {
            create: CreateNamespace {
                id: namespace.parse().unwrap(),
                spec: spec(2, 0),
            },
            rebalance: RebalancePolicy::default(),
            service: Some(service.parse().unwrap()),
            ownership: Ownership::Exclusive,
        };
        self.commit(CreateNamespaceWithRules {
            create,
            elastic: None,
            requests: RulesChange {
                rules: Rules::default(),
                is_confirmed: false,
            },
            lease_ms: lease_s.map(|lease_s| lease_s * 1_000),
        })
        .await;
    }

    /// Creates a namespace with a service of the same name, and lets its peer become alive.
    async fn start_service(&self, service: &str, lease_s: Option<u64>) {
        self.create(service, service, lease_s).await;
        self.commit(JoinPeer {
            id: service.parse().unwrap(),
            service: service.parse().unwrap(),
            spec: self.mesh().peer(&peer(0)).unwrap().spec.clone(),
            secret_hash: Hash([1; 32]),
            credential_issued_s: None,
            expired_since_ms: None,
        })
        .await;
        self.beat_for(4).await;
    }

    async fn set_lease(&self, namespace: &str, lease_s: u64) {
        self.commit(SetNamespaceRules {
            id: namespace.parse().unwrap(),
            policy: None,
            rebalance: None,
            readers_max: None,
            requests: None,
            lease_ms: Some(lease_s * 1_000),
        })
        .await;
    }

    async fn delete(&self, namespace: &str) {
        let id = namespace.parse().unwrap();
        self.commit(DeleteNamespace { id, forced: true }).await;
    }

    /// Records that the passive cluster has all writes so far.
    async fn replicate(&self) {
        self.hold(Some(self.mesh().position().revision)).await;
    }

    /// Sends a heartbeat, and returns its lease in seconds.
    fn beat(&self, id: &str) -> u64 {
        let id: PeerId = id.parse().unwrap();
        let stored = ReplicatedHealth::of(self.mesh().peer(&id).unwrap());
        let now_ms = self.node.handle.mesh_time_ms().unwrap();
        let heartbeats = self.loops.heartbeats();
        let response = heartbeats.record_heartbeat(&id, stored, now_ms, Report::default());
        response.map_or(0, |response| response.lease_ms / 1_000)
    }

    /// Lets all peers send a heartbeat every second.
    async fn beat_for(&self, seconds: u64) {
        for _ in 0..seconds {
            sleep(Duration::from_secs(1)).await;
            for peer in self.mesh().peers_after(None) {
                self.beat(peer.id.as_str());
            }
        }
    }

    /// Returns the seconds until a condition holds, while all peers send heartbeats.
    async fn seconds_until(&self, holds: impl Fn(&Self) -> bool) -> u64 {
        for seconds in 1..200 {
            self.beat_for(1).await;
            if holds(self) {
                return seconds;
            }
        }
        panic!("the condition never holds");
    }

    /// Returns the seconds until a peer that falls silent is dead.
    async fn seconds_until_dead(&self, id: &str) -> u64 {
        for seconds in 1..200 {
            sleep(Duration::from_secs(1)).await;
            if self.mesh().peer(&id.parse().unwrap()).unwrap().health == Health::Dead {
                return seconds;
            }
        }
        panic!("{id} stays alive");
    }

    fn phase(&self, namespace: &str) -> Option<NamespacePhase> {
        Some(self.mesh().namespace(&namespace.parse().unwrap())?.phase)
    }
}

#[tokio::test(start_paused = true)]
async fn new_service_has_its_lease_and_its_wait_at_once() {
    for (lease_s, dead_after_s) in [(3, 4), (60, 68)] {
        let fixture = Fixture::start().await;
        fixture.start_service("orders", Some(lease_s)).await;
        assert_eq!([fixture.beat("orders"), fixture.beat(peer(0).as_str())], [lease_s, 10]);
        assert_eq!(fixture.seconds_until_dead("orders").await, dead_after_s);
    }
}

#[tokio::test(start_paused = true)]
async fn next_leader_waits_for_a_lease_from_before_it_was_lowered() {
    let fixture = Fixture::start().await;
    fixture.start_service("orders", Some(60)).await;
    fixture.set_lease("orders", 3).await;
    let fixture = fixture.restart().await;
    assert!(fixture.seconds_until_dead("orders").await > 60);

    fixture.beat_for(LOOKBACK_S).await;
    assert_eq!(fixture.seconds_until_dead("orders").await, 4);
}

#[tokio::test(start_paused = true)]
async fn second_namespace_shortens_the_lease_at_once_and_the_wait_later() {
    let fixture = Fixture::start().await;
    fixture.start_service("orders", Some(60)).await;
    fixture.create("carts", "orders", None).await;
    fixture.beat_for(1).await;
    assert_eq!(fixture.beat("orders"), 10);
    assert_eq!(fixture.seconds_until_dead("orders").await, 68);

    fixture.beat_for(LOOKBACK_S).await;
    assert_eq!(fixture.seconds_until_dead("orders").await, 13);
}

#[tokio::test(start_paused = true)]
async fn deletion_outlasts_the_long_leases_of_its_namespace() {
    let fixture = Fixture::start().await;
    fixture.start_service("orders", Some(60)).await;
    fixture.delete("orders").await;
    fixture.beat_for(1).await;
    assert_eq!(fixture.beat("orders"), 10);
    assert!(fixture.seconds_until(|one| one.phase("orders").is_none()).await > 60);
}

#[tokio::test(start_paused = true)]
async fn lease_that_a_passive_cluster_does_not_know_is_not_granted() {
    let fixture = Fixture::start().await;
    fixture.start_service("raised", Some(3)).await;
    fixture.replicate().await;
    fixture.set_lease("raised", 60).await;
    fixture.start_service("created", Some(60)).await;
    assert_eq!([fixture.beat("raised"), fixture.beat("created")], [3, 10]);

    fixture.replicate().await;
    fixture.beat_for(1).await;
    assert_eq!([fixture.beat("raised"), fixture.beat("created")], [60, 60]);
}

#[tokio::test(start_paused = true)]
async fn each_service_pauses_for_its_own_lease_or_the_stated_one() {
    for (timeline, expected_s) in [(TimelineId(2), [5, 13, 68]), (timeline_with(20_000), [24, 24, 68])] {
        let fixture = Fixture::start().await;
        let services = [("short", Some(3)), ("usual", None), ("long", Some(60))];
        for (service, lease_s) in services {
            fixture.start_service(service, lease_s).await;
        }
        fixture.beat_for(LOOKBACK_S).await;
        // Leases of 60 s are still running.
        fixture.set_lease("long", 10).await;
        fixture.cut(timeline).await;

        let mut paused_s = [1; 3];
        for _ in 0..70 {
            fixture.beat_for(1).await;
            for (paused_s, (service, _)) in paused_s.iter_mut().zip(services) {
                *paused_s += u64::from(fixture.beat(service) == 0);
            }
        }
        assert_eq!(paused_s, expected_s);
    }
}

/// The lost history may have given the name to the service with the long lease.
#[tokio::test(start_paused = true)]
async fn new_namespace_gets_no_shards_until_the_longest_pause_has_ended() {
    let fixture = Fixture::start().await;
    fixture.start_service("long", Some(60)).await;
    fixture.start_service("usual", None).await;
    fixture.cut(TimelineId(2)).await;
    fixture.beat_for(1).await;

    fixture.create("carts", "usual", None).await;
    let is_active = |one: &Fixture| one.phase("carts") == Some(NamespacePhase::Active);
    let waited_s = fixture.seconds_until(is_active).await;
    assert!((66..=69).contains(&waited_s), "{waited_s} s");
}

/// After a promotion, the passive cluster would let the former service start the shards after its short pause.
#[tokio::test(start_paused = true)]
async fn name_passes_to_a_longer_lease_only_once_the_passive_cluster_knows() {
    let fixture = Fixture::start().await;
    fixture.start_service("long", Some(60)).await;
    fixture.start_service("carts", None).await;
    fixture.replicate().await;
    fixture.delete("carts").await;
    fixture.seconds_until(|one| one.phase("carts").is_none()).await;

    fixture.create("carts", "long", Some(60)).await;
    fixture.create("fresh", "long", Some(60)).await;
    fixture.beat_for(5).await;
    assert_eq!(fixture.phase("carts"), Some(NamespacePhase::Creating));
    assert_eq!(fixture.phase("fresh"), Some(NamespacePhase::Active));

    fixture.replicate().await;
    fixture.beat_for(2).await;
    assert_eq!(fixture.phase("carts"), Some(NamespacePhase::Active));
}
