//! Fencing and failover between clusters with real consensus. All times are simulated.

mod emergency;
mod half_broken;
mod planned;
mod restored;
mod rolled_back;
mod voters;

use meshkit_replication::failover::{Assessment, TakeOver};
use statemachine::record::{ClusterPhase, ClusterSpec, Fencing};
use statemachine::{ApplyCluster, Origin, Rejection, SetConfig, SetConfigWithWitness, State};

use crate::world::{World, id, secs, soon};

impl World {
    /// Starts the active cluster `a` and seeded passive ones, under manual fencing.
    async fn manual(nodes: u64, passives: &[&'static str]) -> Self {
        let mut world = Self::single(nodes).await;
        world.wires.lock().synchronized = true;
        for passive in passives {
            world.describe(passive).await;
            world.found(passive, nodes).await;
            world.level("a", passive).await;
        }
        world
    }

    /// Starts clusters under lease fencing, without a witness.
    async fn leased(nodes: u64, passives: &[&'static str]) -> Self {
        let world = Self::manual(nodes, passives).await;
        for name in passives.iter().chain(&["a"]) {
            world.edit(name, |spec| spec.fencing = Fencing::Lease).await;
        }
        world.settled("a").await;
        world
    }

    /// Starts `a`, `b` and a witness under lease fencing.
    async fn witnessed(nodes: u64) -> Self {
        let world = Self::leased(nodes, &["b"]).await;
        world.start_witness("w:1").await;
        world.set_witness("w:1").await;
        world.settled("a").await;
        world
    }

    async fn edit(&self, name: &str, edit: impl FnOnce(&mut ClusterSpec)) {
        let mut spec = self.state("a").mesh.cluster(&id(name)).unwrap().spec.clone();
        edit(&mut spec);
        self.commit(
            "a",
            ApplyCluster {
                id: id(name),
                spec,
                state: None,
            },
        )
        .await;
    }

    async fn retire(&self, active: &str, name: &str) {
        let spec = self.state(active).mesh.cluster(&id(name)).unwrap().spec.clone();
        let (id, state) = (id(name), Some(ClusterPhase::Maintenance));
        self.commit(active, ApplyCluster { id, spec, state }).await;
    }

    async fn set_witness(&self, address: &str) {
        let settings = SetConfig {
            set: Default::default(),
            reset: Vec::new(),
        };
        self.commit(
            "a",
            SetConfigWithWitness {
                settings,
                witness: Some(address.into()),
            },
        )
        .await;
    }

    /// Waits until the wanted voters are in force, and for one more round of probes.
    async fn settled(&self, active: &str) {
        self.until(20, "settled voters", || {
            let mesh = self.state(active).mesh;
            let voters = &mesh.topology().unwrap().voters;
            voters.next.is_none() && voters.current == mesh.wanted_voters()
        })
        .await;
        self.keeps_serving(active, 2).await;
    }

    fn state(&self, name: &str) -> State {
        self.leader(name).raft.view().state().clone()
    }

    /// Returns the clusters that may acknowledge writes at this instant.
    fn serving(&self) -> Vec<&'static str> {
        self.nodes
            .iter()
            .filter(|(_, node)| node.raft.may_serve())
            .map(|(key, _)| key.0)
            .collect()
    }

    /// Runs `work`, and checks the serving clusters all the while.
    async fn checking<T>(&self, holds: impl Fn(&[&str]) -> bool, work: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            () = self.until(600, "the end of the work", || !holds(&self.serving())) => panic!("serving: {:?}", self.serving()),
            result = work => result,
        }
    }

    async fn keeps_serving(&self, name: &str, seconds: u64) {
        self.checking(|serving| serving == [name], tokio::time::sleep(secs(seconds)))
            .await;
    }

    async fn take_over(&self, name: &str, request: TakeOver) -> Result<Assessment, Rejection> {
        verdict(self.leader(name).replication.take_over(request, soon()).await.unwrap())
    }
}

fn verdict(result: Result<Assessment, Rejection>) -> Result<Assessment, Rejection> {
    result.and_then(|assessment| assessment.refusal.clone().map_or(Ok(assessment), Err))
}

fn emergency() -> TakeOver {
    let origin = Origin {
        actor: "alice".into(),
        ..Origin::default()
    };
    TakeOver {
        origin,
        allow_data_loss: true,
        manual: false,
        dry_run: false,
    }
}

fn overriding() -> TakeOver {
    TakeOver {
        manual: true,
        ..emergency()
    }
}

fn at_most_one(serving: &[&str]) -> bool {
    serving.len() <= 1
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Rejection>, code: &str, text: &str) {
    let rejection = result.unwrap_err();
    assert!(
        rejection.code() == code && rejection.detail().contains(text),
        "{}: {}",
        rejection.code(),
        rejection.detail()
    );
}
