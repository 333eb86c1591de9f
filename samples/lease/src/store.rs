//! An in-memory store that refuses stale fencing tokens. It never contacts the mesh.

use std::{collections::HashMap, sync::Arc};

use meshkit::prelude::*;
use tokio::{net::TcpListener, sync::Mutex};

use crate::wire::{self, Result};

const ENTRIES_MAX: usize = 1_000_000;

#[derive(Default)]
struct Store {
    /// The highest token of each key, the highest sequence number under that token, and the key's value.
    /// Fences are per key, because an elastic namespace reuses shard numbers.
    entries: HashMap<String, ((Token, u64), String)>,
}

impl Store {
    /// Applies `TOKEN SEQUENCE KEY [VALUE]`, and returns the key's value.
    fn apply(&mut self, request: &str) -> Result<String> {
        let [token, sequence, key, ref value @ ..] = request.splitn(4, ' ').collect::<Vec<_>>()[..] else {
            return Err("expected TOKEN SEQUENCE KEY [VALUE]".into());
        };
        let stamp: (Token, u64) = (token.parse()?, sequence.parse()?);
        if self.entries.len() >= ENTRIES_MAX && !self.entries.contains_key(key) {
            return Err("the store is full".into());
        }
        let (fence, stored) = self.entries.entry(key.to_owned()).or_default();
        if stamp < *fence {
            return Err(format!("stale request under token {token}: {key} is at {}", fence.0).into());
        }
        // A read raises the fence too, so no earlier owner can write between this owner's read and its write.
        *fence = stamp;
        if let [value] = value {
            (*value).clone_into(stored);
        }
        Ok(stored.clone())
    }
}

pub async fn run(address: &str) -> Result<()> {
    let listener = TcpListener::bind(address).await?;
    println!("the store serves on {}", listener.local_addr()?);
    let store = Arc::new(Mutex::new(Store::default()));
    wire::serve(listener, move |request| {
        let store = Arc::clone(&store);
        async move { store.lock().await.apply(&request) }
    })
    .await
}

/// A peer's client of the store. It numbers its requests, so that one that timed out cannot overwrite a later one.
pub struct Client {
    address: String,
    sequence: u64,
}

impl Client {
    pub fn new(address: &str) -> Self {
        let address = address.to_owned();
        Self { address, sequence: 0 }
    }

    pub async fn get(&mut self, claim: &Claim, key: &str) -> Result<String> {
        self.send(claim, key).await
    }

    pub async fn put(&mut self, claim: &Claim, key: &str, value: &str) -> Result<()> {
        self.send(claim, &format!("{key} {value}")).await.map(drop)
    }

    async fn send(&mut self, claim: &Claim, body: &str) -> Result<String> {
        self.sequence += 1;
        let request = format!("{} {} {body}", claim.token, self.sequence);
        wire::request(&self.address, &request).await
    }
}
