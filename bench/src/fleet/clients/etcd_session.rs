//! An etcd client's connection, and its copy of some keys. Both survive the loss of a server.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use api_client::{Endpoint, TlsConnect};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use prost::Message as _;
use proto::codec::Wire;
use tokio::{sync::watch, time::sleep};
use tonic::{Code, Request, Status};

use crate::{
    Error, Result,
    etcd::messages::{Event, KeyValue, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse},
    fleet::terms::{PATIENCE, within},
    link::Link,
    service::call_error,
};

/// The pause before a connection or a call is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The servers of a cluster.
pub(crate) struct Servers {
    ca: Vec<u8>,
    endpoints: Vec<Endpoint>,
}

impl Servers {
    pub fn new(ca: &Path, endpoints: Vec<Endpoint>) -> Result<Arc<Self>> {
        let ca = std::fs::read(ca)?;
        Ok(Arc::new(Self { ca, endpoints }))
    }
}

/// One TLS connection. Clients are spread evenly over the servers, as etcd's own client spreads its streams.
pub(crate) struct Session {
    servers: Arc<Servers>,
    tls: Arc<TlsConnect>,
    turn: usize,
    pub link: Link,
}

impl Session {
    /// Connects to the server whose turn it is, or to the next one that responds.
    pub async fn open(servers: &Arc<Servers>, mut turn: usize) -> Result<Self> {
        let tls = Arc::new(TlsConnect::new(Some(&servers.ca), None).map_err(call_error("TLS"))?);
        let link = within(PATIENCE, "an etcd server", async {
            Ok(connect(servers, &tls, &mut turn).await)
        });
        Ok(Self {
            link: link.await?,
            servers: Arc::clone(servers),
            tls,
            turn,
        })
    }

    /// Waits for a connection to the next server.
    pub async fn reconnect(&mut self) {
        sleep(RETRY_DELAY.mul_f64(rand::random())).await;
        self.turn += 1;
        self.link = connect(&self.servers, &self.tls, &mut self.turn).await;
    }

    /// Makes a call, and repeats it on other servers while it fails for lack of a leader or a connection.
    pub async fn call<Q: Wire + Clone, A: Wire>(&mut self, path: &'static str, request: Q) -> Result<A> {
        within(PATIENCE, path, async {
            loop {
                match self.link.unary(path, Request::new(request.clone())).await {
                    Ok(response) => return Ok(response),
                    Err(status) if matches!(status.code(), Code::NotFound | Code::InvalidArgument) => {
                        let (doing, error) = (path.to_owned(), Box::new(status));
                        return Err(Error::Grpc { doing, error });
                    }
                    Err(_) => self.reconnect().await,
                }
            }
        })
        .await
    }
}

async fn connect(servers: &Servers, tls: &Arc<TlsConnect>, turn: &mut usize) -> Link {
    loop {
        if let Ok(link) = Link::open(tls, &servers.endpoints[*turn % servers.endpoints.len()]).await {
            return link;
        }
        *turn += 1;
        sleep(RETRY_DELAY).await;
    }
}

/// A copy of one key, or of all keys under a prefix that ends with `/`.
pub(crate) struct Mirror {
    range: RangeRequest,
    revision: i64,
    /// The values, by the part of their key after the prefix.
    pub values: watch::Sender<BTreeMap<String, String>>,
}

impl Mirror {
    /// Reads the keys once.
    pub async fn load(session: &mut Session, key: String) -> Result<Self> {
        // `0` is the byte after `/`.
        let range_end = key.strip_suffix('/').map(|stem| Bytes::from(format!("{stem}0")));
        let range = RangeRequest {
            key: key.into(),
            range_end: range_end.unwrap_or_default(),
        };
        let response: RangeResponse = session.call("/etcdserverpb.KV/Range", range.clone()).await?;
        Ok(Self {
            revision: response.header.map_or(0, |header| header.revision),
            values: watch::Sender::new(response.kvs.iter().map(|kv| entry(&range, kv)).collect()),
            range,
        })
    }

    /// Follows the keys on any server, until the future is dropped.
    pub async fn follow(mut self, mut session: Session) {
        loop {
            self.watch(&session.link).await.ok();
            session.reconnect().await;
        }
    }

    /// Applies changes until the watch breaks.
    pub async fn watch(&mut self, link: &Link) -> std::result::Result<(), Status> {
        let create_request = Some(WatchCreateRequest {
            key: self.range.key.clone(),
            range_end: self.range.range_end.clone(),
            start_revision: self.revision + 1,
            progress_notify: false,
        });
        let requests = stream::iter([WatchRequest { create_request }]).chain(stream::pending());
        let opening = link.bidirectional::<_, WatchResponse>("/etcdserverpb.Watch/Watch", Request::new(requests));
        let mut responses = opening.await?;
        while let Some(response) = responses.message().await? {
            if response.events.is_empty() {
                continue;
            }
            self.revision = response.header.map_or(self.revision, |header| header.revision);
            self.values.send_modify(|values| {
                for event in response.events.into_iter().flat_map(Event::decode) {
                    let (name, value) = entry(&self.range, &event.kv);
                    match event.is_delete {
                        true => values.remove(&name),
                        false => values.insert(name, value),
                    };
                }
            });
        }
        Ok(())
    }
}

fn entry(range: &RangeRequest, kv: &KeyValue) -> (String, String) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (text(kv.key.get(range.key.len()..).unwrap_or_default()), text(&kv.value))
}
