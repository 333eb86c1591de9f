//! The processes of routers. Each namespace has one.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use api_client::{Router, shards::Located};

use super::{
    World,
    evidence::{Assignment, Partition, Recorder},
    keys::Key,
    member::RESTART_DELAY,
    workload::ClientProcess,
};
use crate::world::{
    Result, clock,
    layout::{Host, Region},
};

/// The time between two lookups of all keys.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(100);
/// The number of the first router's machine, above those of the peers.
const FIRST_HOST: u8 = 200;

pub(super) struct RouterProcess {
    pub namespace: String,
    pub client: ClientProcess,
    router: Arc<OnceLock<Router>>,
    keys: Vec<Key>,
    next_lookup: Duration,
    was_believed: bool,
    routes: Recorder,
    partitions: Recorder,
}

impl World {
    pub(super) fn start_routers(&mut self) -> Result {
        for (number, namespace) in (FIRST_HOST..).zip(self.workload.namespaces.clone()) {
            let (process, client) =
                self.start_client_process(Host::Process(Region::East, number), &namespace.service)?;
            let router = Arc::new(OnceLock::new());
            let (id, connected) = (namespace.id.clone(), Arc::clone(&router));
            process.spawn(async move {
                loop {
                    match Router::connect(id.clone()).client(client.clone()).await {
                        Ok(router) => break connected.set(router).ok(),
                        Err(_) => tokio::time::sleep(RESTART_DELAY).await,
                    }
                }
            });
            let keys = self.workload.evidence.keys.iter();
            let keys = keys.filter(|key| *key.namespace == namespace.id).cloned().collect();
            self.workload.routers.push(RouterProcess {
                namespace: namespace.id,
                client: process,
                router,
                keys,
                next_lookup: Duration::ZERO,
                was_believed: true,
                routes: Recorder::default(),
                partitions: Recorder::default(),
            });
        }
        Ok(())
    }

    pub(super) fn step_router(&mut self, index: usize) {
        let process = &mut self.workload.routers[index];
        let _span = tracing::error_span!("router", namespace = process.namespace).entered();
        if process.client.step() && clock::now() >= process.next_lookup {
            self.sample_router(index);
        }
    }

    /// Looks every key up, and records the routes that are not `believed`. Also records the ranges of an elastic map.
    pub(super) fn sample_router(&mut self, index: usize) {
        let process = &mut self.workload.routers[index];
        process.next_lookup = clock::now() + LOOKUP_INTERVAL;
        let router = process.router.get().filter(|_| process.client.is_running());
        let confirmed = |key: &Key| {
            let route = router?.owner(key).ok().filter(|route| !route.believed())?;
            Some(Assignment {
                key: key.clone(),
                peer: route.peer().to_owned(),
                shard_epoch: route.token().shard_epoch,
            })
        };
        let (routes, is_believed) = process.client.enter(|| {
            let routes = process.keys.iter().filter_map(confirmed).collect();
            (routes, router.is_none_or(Router::believed))
        });
        if std::mem::replace(&mut process.was_believed, is_believed) != is_believed {
            let state = if is_believed { "not confirmed" } else { "confirmed" };
            let line = format!("the router of {} is {state}", process.namespace);
            self.log.add_line(clock::now(), line);
        }
        let shards = router
            .map(|router| router.map().ranges(&process.namespace))
            .unwrap_or_default();
        let ranges = shards.iter().filter_map(Located::range);
        let partition = (!shards.is_empty()).then(|| Partition::new("a router", &process.namespace, ranges));
        let evidence = &mut self.workload.evidence;
        process
            .partitions
            .record(&mut evidence.partitions, Vec::from_iter(partition), None);
        process.routes.record(&mut evidence.routes, routes, None);
    }
}
