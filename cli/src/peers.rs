//! Peer data that supplements other output: weights and silence.

use std::collections::BTreeSet;

use api_client::Client;
use proto::v1::{ListPeersRequest, ListPeersResponse};

use crate::{listing, silent::Silence, weights::Weights};

/// The weights and the silent ones of all peers.
#[derive(Debug, Default)]
pub struct Peers {
    /// The peers' weights. They are equal if unknown.
    pub weights: Weights,
    /// The ids of the silent peers, or `None` if unknown.
    pub silent: Option<BTreeSet<String>>,
}

impl Peers {
    /// Lists the mesh's peers. Returns the default on an error, because this data only supplements another response.
    pub async fn of(client: &Client) -> Self {
        Self::listed(client).await.unwrap_or_default()
    }

    async fn listed(client: &Client) -> Option<Self> {
        let list = |limit, cursor| {
            client.list_peers(ListPeersRequest {
                limit,
                cursor,
                ..ListPeersRequest::default()
            })
        };
        let (mut weights, mut silence) = (Weights::default(), Silence::default());
        let each = |page: ListPeersResponse| {
            for peer in page.items {
                silence.add(&peer);
                weights.add(peer);
            }
        };
        listing::pages(list, each).await.ok()?;
        let silent = Some(silence.peers());
        Some(Self { weights, silent })
    }
}
