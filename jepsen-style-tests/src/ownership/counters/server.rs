//! The counters of a Rust peer, with a write-through cache. `ownership_peer.py` has the same for Python.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    io::{self, Read as _, Write as _},
    os::unix::net::UnixStream,
    path::PathBuf,
    sync::Arc,
};

use api_client::peer::{Member, Shard, StopReason};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};

use super::{Call, Change, Source};

/// The counters' values in memory. An entry without a value was dropped by a resize.
#[derive(Default)]
pub(in crate::ownership) struct Cache(Mutex<BTreeMap<String, Option<u64>>>);

impl Cache {
    /// Drops the entries of a stopped shard.
    pub(in crate::ownership) fn drop_entries(&self, shard: &Shard, reason: StopReason) {
        self.0.lock().retain(|key, value| {
            let is_stopped = shard.contains(key);
            value.take_if(|_| is_stopped);
            !is_stopped || reason == StopReason::Resized
        });
    }
}

#[derive(Clone)]
pub(in crate::ownership) struct Server {
    pub(in crate::ownership) member: Member,
    pub(in crate::ownership) cache: Arc<Cache>,
    /// The store's socket.
    pub(in crate::ownership) store: PathBuf,
}

impl Server {
    pub(in crate::ownership) async fn serve(self, address: &str) -> io::Result<Infallible> {
        let listener = TcpListener::bind(address).await?;
        loop {
            tokio::spawn(self.clone().serve_update(listener.accept().await?.0));
        }
    }

    async fn serve_update(self, mut stream: TcpStream) -> io::Result<()> {
        let (mut lines, mut headers) = (BufReader::new(&mut stream).lines(), BTreeMap::new());
        while let Some(line) = lines.next_line().await?.filter(|line| !line.is_empty()) {
            headers.extend(
                line.split_once(": ")
                    .map(|(name, value)| (name.to_owned(), value.to_owned())),
            );
        }
        let update = headers.get("Update").and_then(|update| update.parse().ok());
        let (key, update) = headers.get("Key").zip(update).ok_or(io::ErrorKind::InvalidInput)?;
        let (status, value) = match self.member.hold(key) {
            None => (503, 0),
            Some(claim) => {
                let token = (claim.token.mesh_epoch, claim.token.shard_epoch);
                self.increment(key, token, update)?
                    .map_or((409, 0), |value| (200, value))
            }
        };
        stream
            .write_all(format!("HTTP/1.1 {status} \r\n\r\n{value}\n").as_bytes())
            .await
    }

    /// Returns the new value, or `None` if the store refuses the token.
    fn increment(&self, key: &str, token: (u64, u64), update: usize) -> io::Result<Option<u64>> {
        let mut entries = self.cache.0.lock();
        let (value, source) = match entries.remove(key) {
            Some(Some(value)) => (Some(value), Source::Memory),
            Some(None) => (self.call_store(key, token, None)?, Source::StoreAfterResize),
            None => (self.call_store(key, token, None)?, Source::Store),
        };
        let Some(value) = value else { return Ok(None) };
        let change = Change {
            update,
            value: value + 1,
            peer: self.member.id().to_owned(),
            process: std::process::id(),
            source,
        };
        let written = self.call_store(key, token, Some(change))?;
        entries.extend(written.map(|value| (key.to_owned(), Some(value))));
        Ok(written)
    }

    fn call_store(&self, key: &str, token: (u64, u64), change: Option<Change>) -> io::Result<Option<u64>> {
        let (mut store, key, mut reply) = (UnixStream::connect(&self.store)?, key.to_owned(), String::new());
        store.write_all((serde_json::to_string(&Call { key, token, change })? + "\n").as_bytes())?;
        store.read_to_string(&mut reply)?;
        Ok(serde_json::from_str(&reply)?)
    }
}
