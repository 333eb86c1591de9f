//! Parsers for watch requests, one per method.

use prost_types::Duration as ProtoDuration;
use proto::v1;
use statemachine::record::Kind;

use super::filter::{Filters, KINDS, OPT_IN_KINDS, Selection, WatchOptions, records};
use crate::{Error, read::filter};

/// A request's selection, its common options, and the parameters of its [`crate::read::cursor::Filter`] as text.
pub(super) type ParsedRequest = Result<(Selection, WatchOptions, Vec<String>), Error>;

/// # Errors
/// `invalid_argument`.
pub(super) fn decode<M: proto::codec::Wire>(message: &[u8]) -> Result<M, Error> {
    proto::codec::request(bytes::Bytes::copy_from_slice(message)).map_err(|why| {
        Error::new(
            proto::codes::Code::InvalidArgument,
            format!("cannot decode the request: {why}"),
        )
        .hint("check the version of the contract that the client was built from")
    })
}

pub(super) fn watch_options(token: String, snapshot: bool, progress: Option<ProtoDuration>) -> WatchOptions {
    WatchOptions {
        token,
        snapshot,
        progress,
        sparse_progress: false,
    }
}

pub(super) fn all(request: v1::WatchRequest, level: u32) -> ParsedRequest {
    let v1::WatchRequest {
        token,
        snapshot,
        progress_interval,
        mut kinds,
        cluster,
        selector,
        id,
    } = request;
    for kind in &mut kinds {
        *kind = kind.trim().to_ascii_lowercase();
    }
    kinds.sort_unstable();
    kinds.dedup();
    let mut wanted = Vec::new();
    for word in &kinds {
        let known = KINDS.iter().find(|kind| kind.as_str() == word.as_str());
        let kind = known.ok_or_else(|| {
            let words: Vec<&str> = KINDS.iter().map(|kind| kind.as_str()).collect();
            Error::invalid("kinds", format!("the kinds are {}", words.join(", ")))
        })?;
        wanted.push(*kind);
    }
    if wanted.is_empty() {
        wanted.extend(KINDS.iter().filter(|kind| !OPT_IN_KINDS.contains(kind)));
    }
    // A selector matches only kinds with labels, and a cluster filter only kinds that belong to a cluster.
    if !selector.trim().is_empty() {
        wanted.retain(|kind| *kind == Kind::Peer);
    } else if !cluster.is_empty() {
        wanted.retain(|kind| matches!(kind, Kind::Peer | Kind::Cluster));
    }
    let key = vec![kinds.join(","), cluster.clone(), selector.clone(), id.clone()];
    let filters = Filters {
        id,
        peers: filter::Peers::new(0, &cluster, &selector, level)?,
        cluster,
        ..Filters::default()
    };
    let selection = records(&wanted, filters);
    Ok((selection, watch_options(token, snapshot, progress_interval), key))
}

pub(super) fn peers(request: v1::WatchPeersRequest, level: u32) -> ParsedRequest {
    let v1::WatchPeersRequest {
        token,
        snapshot,
        progress_interval,
        status,
        cluster,
        selector,
        id: wanted,
    } = request;
    let filters = Filters {
        peers: filter::Peers::new(status, &cluster, &selector, level)?,
        id: wanted.clone(),
        ..Filters::default()
    };
    let selection = records(&[Kind::Peer], filters);
    let key = vec![status.to_string(), cluster, selector, wanted];
    Ok((selection, watch_options(token, snapshot, progress_interval), key))
}

pub(super) fn operations(request: v1::WatchOperationsRequest) -> ParsedRequest {
    let v1::WatchOperationsRequest {
        token,
        snapshot,
        progress_interval,
        state,
        target,
        id: wanted,
    } = request;
    let filters = Filters {
        operations: filter::Operations::new(state, &target)?,
        id: wanted.clone(),
        ..Filters::default()
    };
    let selection = records(&[Kind::Operation], filters);
    let key = vec![state.to_string(), target, wanted];
    Ok((selection, watch_options(token, snapshot, progress_interval), key))
}

pub(super) fn clusters(request: v1::WatchClustersRequest) -> ParsedRequest {
    let v1::WatchClustersRequest {
        token,
        snapshot,
        progress_interval,
        state,
        id: wanted,
    } = request;
    let filters = Filters {
        clusters: filter::Clusters::new(state)?,
        id: wanted.clone(),
        ..Filters::default()
    };
    let selection = records(&[Kind::Cluster], filters);
    let key = vec![state.to_string(), wanted];
    Ok((selection, watch_options(token, snapshot, progress_interval), key))
}

pub(super) fn approvals(request: v1::WatchApprovalsRequest) -> ParsedRequest {
    let v1::WatchApprovalsRequest {
        token,
        snapshot,
        progress_interval,
        status,
        target,
        requester,
        id: wanted,
        action,
    } = request;
    let filters = Filters {
        approvals: filter::Approvals::new(status, &target, &requester, &action)?,
        id: wanted.clone(),
        ..Filters::default()
    };
    let selection = records(&[Kind::Approval], filters);
    let key = vec![status.to_string(), target, requester, action, wanted];
    Ok((selection, watch_options(token, snapshot, progress_interval), key))
}

pub(super) fn namespaces(request: v1::WatchNamespacesRequest) -> ParsedRequest {
    let v1::WatchNamespacesRequest {
        token,
        snapshot,
        progress_interval,
        phase,
        id: wanted,
    } = request;
    let filters = Filters {
        namespaces: filter::Namespaces::new(phase)?,
        id: wanted.clone(),
        ..Filters::default()
    };
    let selection = records(&[Kind::Namespace], filters);
    let key = vec![phase.to_string(), wanted];
    Ok((selection, watch_options(token, snapshot, progress_interval), key))
}

pub(super) fn shards(request: v1::WatchShardsRequest) -> ParsedRequest {
    let v1::WatchShardsRequest {
        token,
        snapshot,
        progress_interval,
        namespace,
        owner,
        status,
        peer,
        shard,
        follow_endpoints,
        allow_missing: _,
        sparse_progress,
        accepts_ranges,
    } = request;
    let filters = Filters {
        shards: filter::Shards::new(&namespace, &owner, status, &peer, shard)?,
        follow_endpoints,
        fixed_only: !accepts_ranges,
        ..Filters::default()
    };
    let selection = records(&[Kind::Shard], filters);
    let number = shard.map(|index| index.to_string()).unwrap_or_default();
    let mut key = vec![namespace, owner, status.to_string(), peer, number];
    // Added only if set, so that tokens of earlier releases stay valid.
    key.extend(follow_endpoints.then(|| "endpoints".to_owned()));
    let options = WatchOptions {
        sparse_progress,
        ..watch_options(token, snapshot, progress_interval)
    };
    Ok((selection, options, key))
}

pub(super) fn plans(request: v1::WatchRebalancePlansRequest) -> ParsedRequest {
    let v1::WatchRebalancePlansRequest {
        token,
        snapshot,
        progress_interval,
        state,
        id,
    } = request;
    let filters = Filters {
        plans: filter::Plans::new(state)?,
        id: id.clone(),
        ..Filters::default()
    };
    let selection = records(&[Kind::Plan], filters);
    let key = vec![state.to_string(), id];
    Ok((selection, watch_options(token, snapshot, progress_interval), key))
}

pub(super) fn rebalancer(request: v1::WatchRebalancerRequest) -> ParsedRequest {
    let v1::WatchRebalancerRequest {
        token,
        snapshot,
        progress_interval,
    } = request;
    let selection = records(&[Kind::Rebalancer], Filters::default());
    Ok((selection, watch_options(token, snapshot, progress_interval), Vec::new()))
}

pub(super) fn audit(request: v1::WatchAuditRequest) -> ParsedRequest {
    let v1::WatchAuditRequest {
        token,
        snapshot,
        progress_interval,
        actor,
        target,
        action,
        outcome,
        ticket,
        include_canonical,
    } = request;
    let key = vec![
        actor.clone(),
        target.clone(),
        action.clone(),
        outcome.to_string(),
        ticket.clone(),
        include_canonical.to_string(),
    ];
    let outcome = v1::audit_record::Outcome::try_from(outcome)
        .map_err(|_| Error::invalid("outcome", "there is no such outcome"))?;
    let trail = filter::Trail {
        actor,
        target,
        action,
        ticket,
        outcome,
    };
    let canonical = include_canonical;
    Ok((
        Selection::Trail { trail, canonical },
        watch_options(token, snapshot, progress_interval),
        key,
    ))
}
