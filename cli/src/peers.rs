//! Peer data that supplements other output: weights and silence.

use std::collections::BTreeSet;

use api_client::Client;
use proto::v1::{ListPeersRequest, ListPeersResponse};

use crate::{listing, silent::SilentPeers, weights::Weights};

/// The weights of all peers, and the set of silent peers.
#[derive(Debug, Default)]
pub struct PeerSummary {
    /// The peers' weights. They are equal if unknown.
    pub weights: Weights,
    /// The ids of the silent peers, or `None` if unknown.
    pub silent: Option<BTreeSet<String>>,
}

impl PeerSummary {
    /// Lists the mesh's peers. Returns the default on an error, because this data only supplements another response.
    pub async fn fetch(client: &Client) -> Self {
        Self::try_fetch(client).await.unwrap_or_default()
    }

    async fn try_fetch(client: &Client) -> Option<Self> {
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
        Some(Self { weights, silent })
    }
}
