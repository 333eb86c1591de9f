//! The ways in which a server with the layer forgets a key that has left it.

use harness::{
    SOON,
    api::clients::{client, wait},
};
use meshkit::{
    Peer,
    layer::{Cache, Options, ShardLayer},
};

use super::{LayeredService, send};
use crate::services::run;

fn join(fleet: &LayeredService, cache: Option<Cache>) -> meshkit::Result<ShardLayer> {
    let mut options = Options::key("path:2");
    options.cache = cache;
    let join = Peer::join("web", "127.0.0.1:1").client(client(&fleet.mesh, "admin"));
    wait(ShardLayer::join(join.without_exit_proof(), options))
}

#[test]
fn layer_joins_an_exclusive_namespace_only_if_told_how_keys_are_forgotten() {
    let fleet = LayeredService::new(1);

    let refusal = join(&fleet, None).err().unwrap();
    assert!(refusal.detail().contains("`options.cache` is missing"), "{refusal}");
    assert!(refusal.hint().contains("Some(Cache::Token)"), "{refusal}");

    let refusal = join(&fleet, Some(Cache::Listener)).err().unwrap();
    assert!(refusal.detail().contains("has no listener"), "{refusal}");

    join(&fleet, Some(Cache::None)).unwrap();
}

#[test]
fn layer_needs_no_cache_option_under_affinity() {
    let fleet = LayeredService::with_flags("--shards 1 --ownership affinity");
    join(&fleet, None).unwrap();
}

#[test]
fn key_cache_loses_no_update_when_its_shard_leaves_and_returns() {
    let fleet = LayeredService::new(1);
    let first = fleet.start(SOON);
    assert_eq!(send(&first.address, "/cached/k"), (200, "1".to_owned()));
    let second = fleet.start(SOON);
    wait(second.layer.member().placeable());

    for (owner, count) in [(&second, "2"), (&first, "3")] {
        let peer = owner.layer.member().id();
        run(&fleet.mesh, &format!("shards move web/0 --to {peer} --yes --wait"));
        assert_eq!(send(&first.address, "/cached/k"), (200, count.to_owned()));
    }
    assert_eq!(fleet.store.counts.lock().unwrap()["k"], 3);
}
