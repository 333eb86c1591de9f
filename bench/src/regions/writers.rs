//! SDK clients that write, and record every acknowledgement.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use api_client::{Client, methods};
use harness::Regions;
use proto::v1;
use tokio::{runtime::Handle, task::JoinSet, time::MissedTickBehavior};

use super::{call, each_audit_record};
use crate::{Result, mesh::peer_id};

/// The number of writers that share a steady load.
pub const STEADY_WRITERS: u32 = 10;

/// An acknowledged write.
pub struct Ack {
    pub writer: usize,
    pub sent: Instant,
    pub received: Instant,
    pub revision: u64,
    pub epoch: u64,
    /// Unique, and stored in the audit trail as the write's reason.
    tag: String,
}

#[derive(Default)]
pub struct Writes {
    /// In the order of their arrival.
    pub acks: Vec<Ack>,
    pub failures: Vec<api_client::Error>,
}

impl Writes {
    pub fn longest_pause(&self) -> Option<Duration> {
        self.acks
            .windows(2)
            .map(|pair| pair[1].received - pair[0].received)
            .max()
    }

    pub fn slowest_call(&self) -> Option<Duration> {
        self.acks.iter().map(|ack| ack.received - ack.sent).max()
    }

    /// Returns the writes that the audit trail does not show exactly once, at their revision.
    pub fn lost(&self, admin: &Client) -> Result<Vec<&Ack>> {
        let mut applied: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        each_audit_record(admin, |record| {
            if record.outcome() == v1::audit_record::Outcome::Applied {
                applied.entry(record.reason).or_default().push(record.revision);
            }
        })?;
        let is_lost = |ack: &&Ack| {
            applied
                .get(&ack.tag)
                .is_none_or(|revisions| *revisions != [ack.revision])
        };
        Ok(self.acks.iter().filter(is_lost).collect())
    }
}

/// Clients that were given only region 0. Each has its own connections, and patches its own peer.
pub struct Writers(Vec<Client>);

impl Writers {
    pub fn register(regions: &Regions, count: u32) -> Result<Self> {
        let register = |writer| {
            let client = regions.client(0, "admin")?;
            let request = v1::RegisterPeerRequest {
                id: peer_id(writer),
                endpoints: vec!["127.0.0.1:1".to_owned()],
                ..Default::default()
            };
            call::<methods::RegisterPeer>(&client, request)?;
            // These peers do not run, so they must not be given shards.
            call::<methods::CordonPeer>(
                &client,
                v1::CordonPeerRequest {
                    id: peer_id(writer),
                    ..Default::default()
                },
            )?;
            Ok(client)
        };
        (0..count as usize).map(register).collect::<Result<_>>().map(Self)
    }

    /// Starts writing, at a total rate per second or as fast as possible.
    pub fn start(&self, rate: Option<u32>) -> Load {
        let mut load = Load::default();
        for (writer, client) in self.0.iter().enumerate() {
            let pace = rate.map(|rate| {
                let after = |writes: usize| Duration::from_secs(writes as u64) / rate;
                let mut pace = tokio::time::interval_at((Instant::now() + after(writer)).into(), after(self.0.len()));
                pace.set_missed_tick_behavior(MissedTickBehavior::Skip);
                pace
            });
            load.tasks
                .spawn(write(client.clone(), writer, pace, Arc::clone(&load.stop)));
        }
        load
    }
}

/// Running writers.
#[derive(Default)]
pub struct Load {
    stop: Arc<AtomicBool>,
    tasks: JoinSet<Writes>,
}

impl Load {
    /// Waits for the calls in flight, and returns the record.
    pub fn stop(self) -> Writes {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = Writes::default();
        for writes in Handle::current().block_on(self.tasks.join_all()) {
            all.acks.extend(writes.acks);
            all.failures.extend(writes.failures);
        }
        all.acks.sort_by_key(|ack| ack.received);
        all
    }
}

async fn write(
    client: Client,
    writer: usize,
    mut pace: Option<tokio::time::Interval>,
    stop: Arc<AtomicBool>,
) -> Writes {
    let mut writes = Writes::default();
    while !stop.load(Ordering::Relaxed) {
        if let Some(pace) = &mut pace {
            pace.tick().await;
        }
        let tag = format!("{:016x}", rand::random::<u64>());
        let request = v1::PatchPeerRequest {
            id: peer_id(writer),
            labels: [("payload".to_owned(), format!("{tag:x<256}"))].into_iter().collect(),
            reason: tag.clone(),
            ..Default::default()
        };
        let sent = Instant::now();
        match client.patch_peer(request).await {
            Ok(response) => writes.acks.push(Ack {
                writer,
                sent,
                received: Instant::now(),
                revision: response.meta.revision.unwrap_or_default(),
                epoch: response.meta.epoch.unwrap_or_default(),
                tag,
            }),
            Err(error) => writes.failures.push(error),
        }
    }
    writes
}
