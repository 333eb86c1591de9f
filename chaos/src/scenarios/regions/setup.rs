//! Builds the mesh as an operator would: one cluster with data first, then the witness and the passives.

use std::{sync::Arc, time::Duration};

use api_client::methods;
use fleet::{load::Traffic, peer::SimulatedPeer};
use proto::v1;
use statemachine::{FEATURE_LEVEL, record::Health};

use super::{
    World,
    workload::{NAMESPACE, PROBE_PEER, SHARDS, Service, peer_in, writer_in},
};
use crate::world::{
    Result,
    layout::{
        Host,
        Region::{self, East},
        peer_uri,
    },
    simulation::PHASE_TIMEOUT,
};

/// The time between two checks of the shards that peers serve.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl World {
    pub fn set_up(&mut self) -> Result {
        self.power_on(&self.layout.nodes(East))?;
        self.power_on(&[Host::Witness])?;
        self.run_until(PHASE_TIMEOUT, "the mesh to begin", |world| {
            world
                .observer
                .state(East)
                .is_some_and(|state| state.mesh.feature_level() == FEATURE_LEVEL)
        })?;
        self.start_peers()?;
        self.start_writers()?;
        self.describe_regions()?;
        self.settle()?;
        self.wait_served()
    }

    fn register(&mut self, id: &str) -> Result {
        let request = v1::RegisterPeerRequest {
            id: id.to_owned(),
            endpoints: vec!["peer:443".to_owned()],
            ..Default::default()
        };
        self.call::<methods::RegisterPeer>(East, request)??;
        Ok(())
    }

    fn start_peers(&mut self) -> Result {
        let ids = Region::ALL.into_iter().map(|region| peer_in(region).into());
        let traffic = Arc::new(Traffic::new(None, ids.collect(), SHARDS));
        let checker = Arc::clone(&self.workload.checker);
        for region in Region::ALL {
            let id = peer_in(region);
            self.register(&id)?;
            let client = self.client(Host::Clients(region), peer_uri(&id), East)?;
            let mut peer = SimulatedPeer::new(&id, client, Arc::clone(&checker), Arc::clone(&traffic));
            self.clients.enter(|| peer.start());
            self.workload.peers.push(peer);
        }
        self.clients.spawn(async move {
            loop {
                checker.check();
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        });
        self.run_until(PHASE_TIMEOUT, "all peers to be alive", |world| {
            let state = world.observer.state(East);
            state.is_some_and(|state| state.mesh.peers_after(None).all(|peer| peer.health == Health::Alive))
        })?;
        self.register(PROBE_PEER)?;
        let request = v1::CordonPeerRequest {
            id: PROBE_PEER.to_owned(),
            ..Default::default()
        };
        self.call::<methods::CordonPeer>(East, request)??;
        let request = v1::CreateNamespaceRequest {
            id: NAMESPACE.to_owned(),
            shards: SHARDS,
            ..Default::default()
        };
        self.call::<methods::CreateNamespace>(East, request)??;
        Ok(())
    }

    fn start_writers(&mut self) -> Result {
        let ledger = Arc::clone(&self.workload.ledger);
        for region in self.layout.regions() {
            let host = Host::Clients(region);
            let client = self.client(host, host.uri(), East)?;
            self.clients
                .spawn(Arc::clone(&ledger).run_writer(client, writer_in(region)));
            for node in self.layout.nodes(region) {
                let admin = self.client(host, host.uri(), region)?;
                let peer = self.client(host, peer_uri(PROBE_PEER), region)?;
                self.clients
                    .spawn(Arc::clone(&ledger).run_prober(admin, peer, node.endpoint()?));
            }
        }
        Ok(())
    }

    pub fn start_moving_shards(&mut self) -> Result {
        let client = self.client(Host::Operator, Host::Operator.uri(), East)?;
        self.clients.spawn(Arc::clone(&self.workload.ledger).run_mover(client));
        Ok(())
    }

    pub fn wait_served(&mut self) -> Result {
        self.run_until(PHASE_TIMEOUT, "every shard to be served", |world| {
            world.workload.checker.observations().served == SHARDS
        })
    }

    /// Waits until a prober has had a lease. A short script may end in the pause of leases, or just after it.
    pub fn wait_probed(&mut self) -> Result {
        self.run_until(PHASE_TIMEOUT, "a prober to get a lease", |world| {
            let acks = world.workload.ledger.acks.lock();
            acks.iter().any(|ack| ack.service == Service::PeerLease)
        })
    }
}
