//! The findings for live peers that read requests differently, or that may do so.

use std::collections::{BTreeMap, btree_map::Entry};

use proto::v1::status::Finding;
use statemachine::{
    MeshState, PeerId,
    record::{Health, Namespace, Peer},
    requests::{List, describe},
};

use super::{CRITICAL, NOTICE, count, finding, in_namespace};

/// A peer with one of its lists.
#[derive(Clone, Copy)]
struct Reported<'a> {
    peer: &'a PeerId,
    rules: &'a [String],
}

/// Returns the finding for the first undeclared list on which two live peers disagree.
///
/// Peers disagree on the keys only if both have joined below feature level 7.
pub(super) fn of_disagreement(mesh: &MeshState, namespace: &Namespace) -> Option<Finding> {
    let is_undeclared = |list: &List| namespace.requests.rules.list(*list).is_empty();
    List::ALL.into_iter().filter(is_undeclared).find_map(|list| {
        let peers = Vec::from_iter(mesh.live_peers_with_rules(namespace).map(|(peer, rules)| Reported {
            peer: &peer.id,
            rules: rules.list(list),
        }));
        let mut pair = find_disagreement(list, &peers)?;

        // The majority need not be right, so the finding offers the rules of both peers.
        pair.sort_by_cached_key(|one| {
            peers
                .iter()
                .filter(|other| list.is_part(other.rules, one.rules))
                .count()
        });
        let [rarer, commoner] = pair;
        // A declaration must also cover the peers that have appended rules to those.
        let extended = peers.iter().filter(|other| list.is_part(commoner.rules, other.rules));
        let cure = extended.max_by_key(|other| other.rules.len())?.rules;
        Some(in_namespace(
            describe_disagreement(namespace, list, [rarer, commoner], cure),
            namespace,
        ))
    })
}

/// Returns the finding for the peers that the mesh cannot hold to their namespace's key rules, because they report none.
pub(super) fn of_unchecked_peers(mesh: &MeshState, namespace: &Namespace) -> Option<Finding> {
    let declared = &namespace.requests.rules.keys;
    if declared.is_empty() {
        return None;
    }
    let is_unchecked = |peer: &&Peer| {
        let only_namespace = peer.spec.labels.get("meshkit.namespace");
        let may_serve = only_namespace.is_none_or(|id| id == namespace.id.as_str());
        may_serve && peer.health != Health::Dead && peer.requests().is_none()
    };
    let mut unchecked = mesh.peers_of(namespace.service_name()).filter(is_unchecked);
    let first = &unchecked.next()?.id;

    let peers = count(1 + unchecked.count() as u64, "peer");
    let summary = format!(
        "{peers} of {} may use another rule than `{}`, which would give keys two owners",
        namespace.id,
        describe(List::Keys.flag(), declared)
    );
    let detail = format!("{first} has reported no rules, as programs with an SDK do not");
    let hint = "check how such a peer finds its keys. An agent that joined before the last upgrade reports its rules once it is restarted";
    let found = finding("REQUEST_RULES_UNKNOWN", NOTICE, summary, &detail, hint);
    Some(in_namespace(found, namespace))
}

/// Returns two peers of which neither's rules are a part of the other's.
///
/// It compares each peer only once. All agree if lists of equal length are equal, and each is a part of the next longer one.
fn find_disagreement<'a>(list: List, peers: &[Reported<'a>]) -> Option<[Reported<'a>; 2]> {
    let mut by_length = BTreeMap::new();
    for peer in peers {
        match by_length.entry(peer.rules.len()) {
            Entry::Vacant(entry) => {
                entry.insert(*peer);
            }
            Entry::Occupied(first)
                if first.get().rules == peer.rules || list.is_part(peer.rules, first.get().rules) => {}
            Entry::Occupied(first) => return Some([*first.get(), *peer]),
        }
    }

    let mut neighbours = by_length.values().zip(by_length.values().skip(1));
    let (shorter, longer) = neighbours.find(|(shorter, longer)| !list.is_part(shorter.rules, longer.rules))?;
    Some([*shorter, *longer])
}

fn describe_disagreement(
    namespace: &Namespace,
    list: List,
    [rarer, commoner]: [Reported<'_>; 2],
    cure: &[String],
) -> Finding {
    let id = &namespace.id;
    let summary = match list {
        List::Keys => format!("peers of {id} find different keys in the same request, so a key can have two owners"),
        List::Reads => format!(
            "peers of {id} disagree on which requests only read, so a write can reach a peer that is not the owner"
        ),
        List::Streams => {
            format!("peers of {id} disagree on which responses are endless, so a move can cut one or wait for it")
        }
    };
    let detail = format!(
        "{} has `{}`, but {} has `{}`",
        commoner.peer,
        describe(list.flag(), commoner.rules),
        rarer.peer,
        describe(list.flag(), rarer.rules)
    );
    let hint = format!(
        "find out which rules are right, and stop the other peers. Then declare those rules for all, with either \
         `mesh namespaces policy {id} {}` or `mesh namespaces policy {id} {}`",
        describe(list.flag(), rarer.rules),
        describe(list.flag(), cure)
    );
    finding("REQUEST_RULES_DIFFER", CRITICAL, summary, &detail, &hint)
}
