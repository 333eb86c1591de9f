//! Steps of feature levels 6 and 7 for the random histories of `properties.rs`. They use the elastic namespace of that generator.

use proptest::prelude::*;
use statemachine::{
    BindStore, Command, CreateMeshSecret, ForgetStore, ReportUnsaved, RestartKey, SetNamespaceRules, StopKey,
    record::MeshSecret,
};

use super::{confirmed, declare, join_with, keys};
use crate::{elastic::generator::pages, leases::set_lease, observations::unwatched, unsaved::report};

/// Key rules, of which some extend others.
pub(super) const KEYS: [&str; 5] = [
    "path:1",
    "path:2",
    "path:2 header:a",
    "path:2 header:b",
    "path:2 header:a query:k",
];
/// A peer that no other step uses.
const PEER: u8 = 99;

pub fn command() -> impl Strategy<Value = Command> {
    let rules = || prop::sample::select(&KEYS[..]).prop_map(keys);
    prop_oneof![
        rules().prop_map(|rules| Command::from(SetNamespaceRules {
            id: pages(),
            ..confirmed(declare(rules))
        })),
        prop::sample::select(&[0, 3_000, 60_000][..]).prop_map(|lease_ms| Command::from(SetNamespaceRules {
            id: pages(),
            ..set_lease(lease_ms)
        })),
        rules().prop_map(|rules| {
            let mut join = join_with(PEER, 1, rules);
            join.requests.namespace = pages();
            Command::from(join)
        }),
        any::<u64>().prop_map(|first| Command::from(ReportUnsaved {
            namespace: pages(),
            ..report(PEER, &[(first, u64::MAX)])
        })),
        any::<Option<u64>>().prop_map(|until_ms| Command::from(unwatched(until_ms))),
        any::<[u8; 32]>().prop_map(|bytes| Command::from(CreateMeshSecret {
            secret: MeshSecret(bytes)
        })),
        "[a-c]".prop_map(|store| Command::from(BindStore { id: pages(), store })),
        Just(Command::from(ForgetStore { id: pages() })),
        any::<u64>().prop_map(|key_hash| Command::from(RestartKey {
            namespace: pages(),
            key_hash
        })),
        any::<u64>().prop_map(|key_hash| Command::from(StopKey {
            namespace: pages(),
            key_hash
        })),
    ]
}
