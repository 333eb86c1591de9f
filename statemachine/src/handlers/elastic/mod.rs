//! Commands for elastic namespaces, whose shards are ranges of key hashes (docs/concepts/load.md).

mod namespace;
mod readers;
mod resize;

use super::{require_namespace, require_shard};
use crate::{
    NamespaceId, Rejection, View, check,
    record::{Elastic, HashRange, Namespace, Shard, ShardId},
};

/// A shard of an elastic namespace.
struct ElasticShard<'a> {
    shard: &'a Shard,
    range: HashRange,
    namespace: &'a Namespace,
    elastic: Elastic,
}

/// Returns a shard of an elastic namespace, or the rejection.
fn require_elastic_shard<'a>(view: &View<'a>, id: &ShardId) -> Result<ElasticShard<'a>, Rejection> {
    let shard = require_shard(view, id)?;
    let (namespace, elastic) = require_elastic(view, &id.namespace)?;
    Ok(ElasticShard {
        shard,
        range: shard.range.ok_or_else(|| not_elastic(&id.namespace))?,
        namespace,
        elastic,
    })
}

/// Returns an elastic namespace with its settings, or the rejection.
pub(super) fn require_elastic<'a>(view: &View<'a>, id: &NamespaceId) -> Result<(&'a Namespace, Elastic), Rejection> {
    let namespace = require_namespace(view, id)?;
    let is_elastic = namespace.elastic.is_some();
    let kind = if is_elastic { "elastic" } else { "fixed" };
    view.check(check::NAMESPACE_ELASTIC, kind, "elastic", is_elastic, || {
        not_elastic(id)
    })?;
    Ok((namespace, namespace.elastic.ok_or_else(|| not_elastic(id))?))
}

fn not_elastic(id: &NamespaceId) -> Rejection {
    Rejection::NamespaceNotElastic { namespace: id.clone() }
}

/// Checks that a shard's epoch or version is still the one that the command was planned for.
fn check_as_planned(view: &View<'_>, id: &ShardId, current: u64, planned: u64) -> Result<(), Rejection> {
    view.check(check::SHARDS_AS_PLANNED, current, planned, current == planned, || {
        Rejection::ShardsChanged {
            namespace: id.namespace.clone(),
        }
    })
}
