//! The rules for the peers of a service, and the leader's observations. They came with feature level 5.

use meshkit_statemachine::{
    DrainPeer, NamespaceId, ObserveServing,
    record::{Cause, Health, Observation, Observations},
};

use super::{Script, mesh::set};
use crate::{
    joining::{create, join, repair, set_health, start},
    shards::{finish, move_to},
    world::peer_id,
};

pub(super) fn level_5(script: &mut Script) {
    script.title("a service with one owner, and a peer for another namespace");
    script.run(create(2, 0));
    finish(&mut script.world, 500);
    start(&mut script.world, 0);
    repair(&mut script.world);
    let mut dedicated = join(1, 1);
    dedicated.spec.labels.insert("meshkit.namespace", "carts");
    script.run(dedicated);
    set_health(&mut script.world, 1, Health::Alive);
    script.run(move_to(0, &peer_id(1)));

    script.title("the minimum of active peers");
    set(script, &[("policy.peers_active_min", 2)]);
    script.run(DrainPeer { id: peer_id(1) });

    script.title("observations");
    let id = NamespaceId::new("orders").unwrap();
    let created = script.world.state.mesh.namespace(&id).unwrap().meta.created.revision;
    for count in [1, 65] {
        let mut observed = Observations::new(id.clone());
        observed.entries = vec![Observation::new(Cause::Starting, 0); count];
        script.run(ObserveServing {
            observed: observed.into(),
            created,
        });
    }
}
