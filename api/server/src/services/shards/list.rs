//! Shard lists: filtering, sorting, and the choice of index.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use proto::{
    codec::Wire as _,
    v1::{self, list_shards_request::Sort},
};
use serving::{Judge, Outage};
use statemachine::{
    Epoch, MeshState, NamespaceId, PeerId, Revision,
    record::{Shard, ShardId, ShardStatus},
    selector::Selector,
};
use tonic::Response;

use super::{
    namespace_id,
    pages::{CachedPage, items_hash},
};
use crate::{
    Error,
    auth::rights::Reach,
    read::{cursor::Filter, paging::Page},
    services::{Api, ServiceRequest, namespaces::require_namespace},
    telemetry::metrics::PageLabels,
    wire::{convert, encoded::EncodedResponse},
};

/// If more than one in this many peers is selected, scanning all shards fills a page faster than merging per-owner
/// indexes.
const FULL_SCAN_RATIO: usize = 16;

/// The filter and sort order of a list request.
struct Query {
    namespace: Option<NamespaceId>,
    owner: Option<PeerId>,
    status: Option<ShardStatus>,
    zone: String,
    not_served: bool,
    selector: Option<Selector>,
    sort: Sort,
    reach: Reach,
}

impl Query {
    fn of(request: &v1::ListShardsRequest, reach: Reach, level: u32) -> Result<Self, Error> {
        let status = v1::shard::Status::try_from(request.status)
            .map_err(|_| Error::invalid("status", "there is no such status"))?;
        let owner = |id: &str| PeerId::new(id).map_err(|error| Error::invalid("owner", error.to_string()));
        let given = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        Ok(Self {
            namespace: given(&request.namespace)
                .map(|id| namespace_id("namespace", &id))
                .transpose()?,
            owner: given(&request.owner).map(|id| owner(&id)).transpose()?,
            status: convert::shard_status(status),
            zone: request.zone.clone(),
            not_served: request.not_served,
            selector: given(&request.selector)
                .map(|text| Selector::parse(&text, level))
                .transpose()?,
            sort: Sort::try_from(request.sort).map_err(|_| Error::invalid("sort", "there is no such order"))?,
            reach,
        })
    }

    /// Returns the filter that the list's cursors are bound to.
    fn filter(request: &v1::ListShardsRequest) -> Filter {
        let (status, sort) = (
            request.status.to_string(),
            request.sort.max(Sort::Id.into()).to_string(),
        );
        let settings: [&str; 6] = [
            &request.namespace,
            &request.owner,
            &status,
            &request.zone,
            &request.selector,
            &sort,
        ];
        let list = if request.not_served {
            "ListShardsNotServed"
        } else {
            "ListShards"
        };
        Filter::new(list, &settings)
    }

    /// Returns the selected owners, or `None` if the query does not filter by owner.
    ///
    /// # Errors
    /// `not_found`: there is no such peer, or no such namespace.
    fn owners(&self, mesh: &MeshState) -> Result<Option<BTreeSet<PeerId>>, Error> {
        if let Some(id) = &self.namespace {
            require_namespace(mesh, id)?;
        }
        if self.owner.is_none() && self.zone.is_empty() && self.selector.is_none() {
            return Ok(None);
        }
        if let Some(id) = self.owner.as_ref().filter(|id| mesh.peer(id).is_none()) {
            return Err(Error::not_found("peer", id.as_str()));
        }
        let is_selected = |peer: &&Arc<statemachine::record::Peer>| {
            self.owner.as_ref().is_none_or(|owner| *owner == peer.id)
                && (self.zone.is_empty() || peer.spec.zone == self.zone)
                && self
                    .selector
                    .as_ref()
                    .is_none_or(|selector| selector.matches(&peer.spec.labels))
        };
        let owners = mesh.peers_after(None).filter(is_selected);
        Ok(Some(owners.map(|peer| peer.id.clone()).collect()))
    }

    fn selects(&self, mesh: &MeshState, shard: &Shard) -> bool {
        self.status.is_none_or(|status| shard.status == status)
            && self.namespace.as_ref().is_none_or(|id| shard.id.namespace == *id)
            && self.reach.has_shard(mesh, shard)
            && !(self.not_served && judge(mesh).is_served(shard))
    }
}

/// A page depends on its revision alone, so it uses that revision's time and observations.
fn judge(mesh: &MeshState) -> Judge<'_> {
    Judge::new(mesh, None, mesh.stamp().wall_ms)
}

impl Api {
    pub(super) async fn list_shards_page(
        &self,
        rpc: ServiceRequest<v1::ListShardsRequest>,
    ) -> Result<Response<v1::ListShardsResponse>, Error> {
        let request = &rpc.message;
        let view = self.view(&rpc).await?;
        let reach = self.reach_of_list(&rpc.call, &request.service)?;
        let query = Query::of(request, reach, view.state().mesh.feature_level())?;
        let page = Page::begin(
            &self.core.pager,
            view,
            request.limit,
            &request.cursor,
            Query::filter(request).within(&query.reach),
        )?;
        let cached = self.pages.get(&page.page_query());
        if let Some(cached) = cached.as_ref().filter(|cached| cached.position == page.position) {
            self.count_page("kept");
            return Ok(self.encoded_page(&page, Arc::clone(&cached.encoded)));
        }
        let after = page.after.as_deref().map(str::parse::<ShardId>).transpose();
        let after = after.map_err(|_| Error::invalid("cursor", "not a cursor of this list"))?;
        let mesh = page.mesh(&self.core.pager, &rpc.call).await?;
        let found = select_shards(&mesh, &query, after.as_ref(), page.limit.saturating_add(1))?;
        let epoch = mesh.epoch();
        let mut judge = judge(&mesh);
        let outages = Vec::from_iter(found.iter().map(|shard| judge.outage(shard)));
        let shown = items_hash(&found, &outages, epoch);
        let cached = cached.filter(|cached| cached.items_hash == shown);
        self.count_page(if cached.is_some() { "items" } else { "anew" });
        let fresh_items;
        let (items, last) = match &cached {
            Some(cached) => (cached.items(), cached.last.clone()),
            None => {
                let last;
                (fresh_items, last) = encode_items(&page, &found, &outages, epoch);
                (&*fresh_items, last)
            }
        };
        let trailer = v1::ListShardsResponse {
            items: Vec::new(),
            next_cursor: match &last {
                Some(last) => page.next_cursor(&self.core.pager, Some(&mesh), last.clone()),
                None => String::new(),
            },
            revision: page.revision().0,
            epoch: epoch.0,
            version_vector: convert::version_vector(&mesh),
        };
        let encoded = EncodedResponse::new(&[items, &trailer.to_wire()])?;
        self.pages.put(Arc::new(CachedPage {
            page_query: page.page_query(),
            position: page.position,
            items_hash: shown,
            last,
            items_len: items.len(),
            encoded: Arc::clone(&encoded),
        }));
        Ok(self.encoded_page(&page, encoded))
    }

    fn count_page(&self, made: &'static str) {
        let pages = &self.core.metrics.shard_pages;
        pages.get_or_create(&PageLabels { made }).inc();
    }

    /// Builds a response from an already encoded page.
    fn encoded_page(&self, page: &Page, encoded: Arc<EncodedResponse>) -> Response<v1::ListShardsResponse> {
        let mut response = self.respond_page(page, v1::ListShardsResponse::default());
        response.extensions_mut().insert(encoded);
        response
    }
}

/// Encodes a page's items as a message without other fields. Also returns the last item's name if more remain.
fn encode_items(
    page: &Page,
    found: &[Arc<Shard>],
    outages: &[Option<Outage>],
    epoch: Epoch,
) -> (Bytes, Option<String>) {
    let shards = found.iter().zip(outages).map(|(shard, outage)| v1::Shard {
        serving: outage.as_ref().map(|outage| convert::serving(Some(outage))),
        ..convert::shard_in_epoch(shard, epoch)
    });
    let (items, last) = page.take_items(shards, |last| format!("{}/{}", last.namespace, last.shard));
    let items = v1::ListShardsResponse {
        items,
        ..v1::ListShardsResponse::default()
    };
    (items.to_wire(), last)
}

/// Returns the next shards of a list, at most `max`.
fn select_shards(
    mesh: &MeshState,
    query: &Query,
    after: Option<&ShardId>,
    max: usize,
) -> Result<Vec<Arc<Shard>>, Error> {
    let owners = query.owners(mesh)?;
    let last = match after {
        None => None,
        // All pages show one revision, so the previous page's last shard exists.
        Some(id) => Some(
            mesh.shard(id)
                .ok_or_else(|| Error::invalid("cursor", "not a cursor of this list"))?,
        ),
    };
    let shards = match query.sort {
        Sort::Unspecified | Sort::Id => by_id(mesh, query, owners.as_ref(), after, max),
        Sort::Owner => by_owner(mesh, query, owners.as_ref(), last, max),
        Sort::Changed => by_change(mesh, query, owners.as_ref(), last, max),
    };
    Ok(shards)
}

fn by_id(
    mesh: &MeshState,
    query: &Query,
    owners: Option<&BTreeSet<PeerId>>,
    after: Option<&ShardId>,
    max: usize,
) -> Vec<Arc<Shard>> {
    let Some(owners) = owners else {
        let shards = walk(mesh, query, after).filter(|shard| query.selects(mesh, shard));
        return shards.take(max).cloned().collect();
    };
    if owners.len() > 1 && (owners.len() * FULL_SCAN_RATIO) as u64 > mesh.peer_count() {
        let shards = walk(mesh, query, after).filter(|shard| query.selects(mesh, shard) && is_owned(shard, owners));
        return shards.take(max).cloned().collect();
    }
    let owned_by = |owner| {
        let shards = mesh.owned_after(owner, after);
        shards.filter(|shard| query.selects(mesh, shard)).take(max)
    };
    let mut shards: Vec<_> = owners.iter().flat_map(owned_by).cloned().collect();
    shards.sort_by(|a, b| a.id.cmp(&b.id));
    shards.truncate(max);
    shards
}

fn by_owner(
    mesh: &MeshState,
    query: &Query,
    owners: Option<&BTreeSet<PeerId>>,
    last: Option<&Shard>,
    max: usize,
) -> Vec<Arc<Shard>> {
    let Some(owners) = owners else {
        let shards = mesh.shards_by_owner(last).filter(|shard| query.selects(mesh, shard));
        return shards.take(max).cloned().collect();
    };
    let last_owner = last.and_then(|shard| shard.owner.as_ref());
    let remaining = owners
        .iter()
        .filter(|owner| last_owner.is_none_or(|last_owner| *owner >= last_owner));
    let owned_by = |owner| {
        let within = last.filter(|_| last_owner == Some(owner)).map(|shard| &shard.id);
        mesh.owned_after(owner, within)
    };
    let shards = remaining.flat_map(owned_by).filter(|shard| query.selects(mesh, shard));
    shards.take(max).cloned().collect()
}

/// Sorts by last change, newest first, then by id. No index has this order, so it scans all selected shards and keeps
/// the first `max`.
fn by_change(
    mesh: &MeshState,
    query: &Query,
    owners: Option<&BTreeSet<PeerId>>,
    last: Option<&Shard>,
    max: usize,
) -> Vec<Arc<Shard>> {
    fn sort_key(shard: &Shard) -> (Reverse<Revision>, &ShardId) {
        (Reverse(shard.meta.changed.revision), &shard.id)
    }
    let mut first = BTreeMap::new();
    let all: Box<dyn Iterator<Item = &Arc<Shard>>> = match owners {
        None => Box::new(walk(mesh, query, None)),
        Some(owners) => Box::new(owners.iter().flat_map(|owner| mesh.owned_after(owner, None))),
    };
    for shard in all.filter(|shard| query.selects(mesh, shard)) {
        let key = sort_key(shard);
        let already_returned = last.is_some_and(|last| key <= sort_key(last));
        let full = first.len() >= max;
        let too_far = full && first.last_key_value().is_some_and(|(farthest, _)| *farthest < key);
        if already_returned || too_far {
            continue;
        }
        first.insert(key, shard);
        if full {
            first.pop_last();
        }
    }
    first.into_values().cloned().collect()
}

fn is_owned(shard: &Shard, owners: &BTreeSet<PeerId>) -> bool {
    shard.owner.as_ref().is_some_and(|owner| owners.contains(owner))
}

/// Iterates in id order over the shards after `after`, in the requested namespace or in all.
fn walk<'a>(
    mesh: &'a MeshState,
    query: &'a Query,
    after: Option<&'a ShardId>,
) -> Box<dyn Iterator<Item = &'a Arc<Shard>> + 'a> {
    match (&query.namespace, after) {
        (Some(id), None) => Box::new(mesh.shards_of(id)),
        (Some(id), Some(after)) => {
            let shards = mesh.shards_after(Some(after));
            Box::new(shards.take_while(move |shard| shard.id.namespace == *id))
        }
        (None, after) => Box::new(mesh.shards_after(after)),
    }
}
