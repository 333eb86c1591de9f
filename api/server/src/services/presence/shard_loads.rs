//! `ListShardLoads`

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use proto::v1::{self, list_shard_loads_response::Item};
use statemachine::{
    MeshState, NamespaceId, PeerId,
    load::Loads,
    rebalance::planner::peer_share,
    record::{Shard, ShardId},
};
use tonic::Response;

use super::load_split::{ShardLoad, loads_of};
use crate::{
    Error,
    auth::rights::Reach,
    read::{cursor::Filter, history::ReadCancellation, paging::Page},
    services::{
        Api, ServiceRequest,
        namespaces::{namespace_id, require_namespace},
    },
    wire::convert,
};

/// Maximum number of shard numbers in one request.
const NUMBERS_MAX: usize = 1_000;
/// Maximum number of peers in one response.
const PEERS_MAX: usize = 1_000;

/// The shards that a request is about.
struct Selection {
    reach: Reach,
    namespace: Option<NamespaceId>,
    numbers: BTreeSet<u32>,
}

impl Selection {
    /// Returns up to `max` selected shards in order of id, starting after `after`.
    fn shards<'a>(&self, mesh: &'a MeshState, after: Option<&ShardId>, max: usize) -> Vec<&'a Shard> {
        let Some(namespace) = &self.namespace else {
            let shards = mesh.shards_after(after).map(|shard| &**shard);
            return shards
                .filter(|shard| self.reach.has_shard(mesh, shard))
                .take(max)
                .collect();
        };
        let id = |index| ShardId {
            namespace: namespace.clone(),
            index,
        };
        if !self.numbers.is_empty() {
            let numbers = self.numbers.range(after.map_or(0, |id| id.index.saturating_add(1))..);
            return numbers.filter_map(|index| mesh.shard(&id(*index))).take(max).collect();
        }
        let first = after.is_none().then(|| mesh.shard(&id(0))).flatten();
        let start = id(after.map_or(0, |id| id.index));
        let rest = mesh.shards_after(Some(&start)).map(|shard| &**shard);
        let shards = first.into_iter().chain(rest);
        shards
            .take_while(|shard| shard.id.namespace == *namespace)
            .take(max)
            .collect()
    }
}

impl Api {
    pub(super) async fn shard_loads_page(
        &self,
        rpc: ServiceRequest<v1::ListShardLoadsRequest>,
    ) -> Result<Response<v1::ListShardLoadsResponse>, Error> {
        let request = &rpc.message;
        check(request)?;
        let numbers: Vec<String> = request.shards.iter().map(u32::to_string).collect();
        let reach = rpc.call.reach();
        let filter = Filter::new("ListShardLoads", &[&request.namespace, &numbers.join(",")]).within(&reach);
        let view = self.core.handle.confirm_active(rpc.call.deadline).await??;
        let page = Page::begin(&self.core.pager, view, request.limit, &request.cursor, filter)?;
        let mesh = page.mesh(&self.core.pager, &rpc.call).await?;
        let after = page.after.as_deref().map(str::parse::<ShardId>).transpose();
        let after = after.map_err(|_| Error::invalid("cursor", "does not name a shard"))?;
        let namespace = match request.namespace.as_str() {
            "" => None,
            name => Some(require_namespace(&mesh, &namespace_id("namespace", name)?)?.id.clone()),
        };
        let selection = Selection {
            reach,
            namespace,
            numbers: request.shards.iter().copied().collect(),
        };
        let mut response = v1::ListShardLoadsResponse {
            revision: page.revision().0,
            epoch: mesh.epoch().0,
            version_vector: convert::version_vector(&mesh),
            ..Default::default()
        };
        let name = |last: &Item| format!("{}/{}", last.namespace, last.shard);
        let estimates = self.core.rebalancer.loads().recent;
        if request.heaviest_first {
            let (presence, limit) = (Arc::clone(&self.core.presence), page.limit);
            let rank = move |_: &ReadCancellation| {
                let shards = selection.shards(&mesh, None, usize::MAX);
                let items = heaviest(&shards, loads_of(&mesh, &*presence, &estimates, &shards), limit);
                Ok((items, fullest_peers(&mesh, &estimates, &selection, &shards)))
            };
            let (items, peers) = self
                .core
                .history
                .read(&rpc.call.request_id, rpc.call.deadline, rank)
                .await?;
            (response.items, response.peers) = (page.take_items(items.into_iter(), name).0, peers);
        } else {
            let shards = selection.shards(&mesh, after.as_ref(), page.limit.saturating_add(1));
            let loads = loads_of(&mesh, &*self.core.presence, &estimates, &shards);
            let items = shards.iter().zip(loads).map(|(shard, load)| item(shard, load));
            (response.items, response.next_cursor) = page.fill(&self.core.pager, Some(&mesh), items, name);
        }
        Ok(self.respond_at(page.revision(), response))
    }
}

fn check(request: &v1::ListShardLoadsRequest) -> Result<(), Error> {
    if request.shards.len() > NUMBERS_MAX {
        let why = format!("{} numbers are over the limit of {NUMBERS_MAX}", request.shards.len());
        return Err(Error::invalid("shards", why));
    }
    if request.namespace.is_empty() && !request.shards.is_empty() {
        return Err(Error::invalid("shards", "shard numbers need a namespace"));
    }
    if request.heaviest_first && !request.cursor.is_empty() {
        return Err(Error::invalid(
            "cursor",
            "a list with `heaviestFirst` has only one page",
        ));
    }
    Ok(())
}

/// Returns the `limit` heaviest shards. Shards without a load come last, and equal ones are in order of id.
fn heaviest(shards: &[&Shard], loads: Vec<Option<ShardLoad>>, limit: usize) -> Vec<Item> {
    let mut ranks = Vec::from_iter(loads.into_iter().map(Reverse).zip(0_usize..));
    if limit < ranks.len() {
        ranks.select_nth_unstable(limit);
        ranks.truncate(limit);
    }
    ranks.sort_unstable();
    let ranks = ranks.into_iter();
    ranks.map(|(Reverse(load), index)| item(shards[index], load)).collect()
}

/// Returns the peers that have a share, the fullest first. For one namespace, they must own or read one of the shards.
fn fullest_peers(mesh: &MeshState, loads: &Loads, selection: &Selection, shards: &[&Shard]) -> Vec<v1::PeerLoad> {
    let servers = shards.iter().flat_map(|shard| shard.owner.iter().chain(&shard.readers));
    let servers: Option<BTreeSet<&PeerId>> = selection.namespace.is_some().then(|| servers.collect());
    let is_shown = |id: &PeerId| {
        servers.as_ref().is_none_or(|servers| servers.contains(id)) && selection.reach.has_peer_id(mesh, id)
    };
    let mut peers = Vec::from_iter(
        loads
            .peers()
            .iter()
            .filter(|peer| peer.has_share() && is_shown(&peer.id)),
    );
    peers.sort_by_cached_key(|peer| Reverse(peer.percent()));
    let shares = peers
        .into_iter()
        .filter_map(|peer| Some(peer_share(loads.pool(peer)?, peer)));
    shares.take(PEERS_MAX).map(|share| convert::peer_load(&share)).collect()
}

fn item(shard: &Shard, load: Option<ShardLoad>) -> Item {
    Item {
        namespace: shard.id.namespace.to_string(),
        shard: shard.id.index,
        owner: shard.owner.as_ref().map(ToString::to_string).unwrap_or_default(),
        load: load.map(|load| load.load),
        measured: load.is_some_and(|load| load.measured),
        range: shard.range.map(convert::hash_range),
        readers: shard.readers.iter().map(ToString::to_string).collect(),
    }
}
