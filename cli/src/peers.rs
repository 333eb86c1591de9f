//! Peer data that supplements other output: weights and silence.

use api_client::Client;
use proto::v1::{ListPeersRequest, ListPeersResponse};

use crate::{listing, output::distribution::PeerSummary, silent::SilentPeers, weights::Weights};

/// Lists the mesh's peers. Returns the default on an error, because this data only supplements another response.
pub async fn summary(client: &Client) -> PeerSummary {
    try_summary(client).await.unwrap_or_default()
}

async fn try_summary(client: &Client) -> Option<PeerSummary> {
    let list = |limit, cursor| {
        client.list_peers(ListPeersRequest {
            limit,
            cursor,
            ..ListPeersRequest::default()
        })
    };
    let (mut weights, mut silence) = (Weights::default(), SilentPeers::default());
    let each = |page: ListPeersResponse| {
        for peer in page.items {
            silence.add(&peer);
            weights.add(peer);
        }
    };
    listing::for_each_page(list, each).await.ok()?;
    let silent = Some(silence.into_ids());
    Some(PeerSummary { weights, silent })
}
