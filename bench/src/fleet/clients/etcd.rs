//! Members and routers as people build them on etcd.
//!
//! A member has a lease, a registration key under that lease, and a watch on the key that lists its shards.
//! A router reads and watches one key per shard. The driver's assigner writes both kinds of key.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture, stream};
use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
    time::sleep,
};
use tonic::{Request, Status};

use super::{
    Clients,
    etcd_session::{Mirror, Servers, Session},
};
use crate::{
    Result,
    etcd::messages::{GrantRequest, Lease, LeaseRequest, PutRequest, PutResponse},
    fleet::terms::{Tally, member_name, now_us},
    link::Link,
};

pub(crate) fn members_prefix(service: &str) -> String {
    format!("members/{service}/")
}

pub(crate) fn shards_prefix(service: &str) -> String {
    format!("shards/{service}/")
}

/// Returns the key whose value lists a member's shards, separated by spaces.
pub(crate) fn owned_key(member: &str) -> String {
    format!("owned/{member}")
}

pub(crate) struct EtcdClients {
    pub servers: Arc<Servers>,
    pub service: String,
    pub lease: Duration,
}

pub(crate) struct Member {
    lease: Arc<KeptLease>,
    owned: watch::Receiver<BTreeMap<String, String>>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

struct KeptLease {
    id: i64,
    ttl: Duration,
    /// The end of the lease. As in etcd's own client, it counts from the last response.
    until_us: AtomicU64,
    renewals: AtomicU64,
    late_renewals: AtomicU64,
}

impl KeptLease {
    /// Sends keep-alives until the stream breaks. Like etcd's own client, it sends three per time to live.
    async fn keep_alive(&self, link: &Link) -> std::result::Result<(), Status> {
        let (id, period) = (self.id, self.ttl / 3);
        let requests = stream::unfold(Duration::ZERO, move |pause| async move {
            sleep(pause).await;
            Some((LeaseRequest { id }, period))
        });
        let opening = link.bidirectional::<_, Lease>("/etcdserverpb.Lease/LeaseKeepAlive", Request::new(requests));
        let mut responses = opening.await?;
        while let Some(response) = responses.message().await? {
            if response.ttl > 0 {
                let now = now_us();
                let until = self.until_us.swap(now + self.ttl.as_micros() as u64, Relaxed);
                self.renewals.fetch_add(1, Relaxed);
                self.late_renewals.fetch_add(u64::from(until < now), Relaxed);
            }
        }
        Ok(())
    }

    fn tally(&self) -> Tally {
        let is_expired = self.until_us.load(Relaxed) < now_us();
        Tally {
            heartbeats: self.renewals.load(Relaxed),
            expired_leases: self.late_renewals.load(Relaxed) + u64::from(is_expired),
            ..Tally::default()
        }
    }
}

async fn run_member(mut session: Session, lease: Arc<KeptLease>, mut owned: Mirror, stop: oneshot::Receiver<()>) {
    let serve = async {
        loop {
            tokio::select! {
                _ = lease.keep_alive(&session.link) => {}
                _ = owned.watch(&session.link) => {}
            }
            session.reconnect().await;
        }
    };
    tokio::select! {
        () = serve => {}
        _ = stop => {}
    }
    // The lease expires if this fails.
    let revoke = session.call::<_, PutResponse>("/etcdserverpb.Lease/LeaseRevoke", LeaseRequest { id: lease.id });
    revoke.await.ok();
}

impl Clients for EtcdClients {
    type Member = Member;
    type Router = watch::Receiver<BTreeMap<String, String>>;

    async fn join(&self, number: usize) -> Result<Member> {
        let name = member_name(&self.service, number);
        let mut session = Session::open(&self.servers, number).await?;
        let mirror = Mirror::load(&mut session, owned_key(&name)).await?;
        let ttl = self.lease.as_secs() as i64;
        let granted: Lease = session
            .call("/etcdserverpb.Lease/LeaseGrant", GrantRequest { ttl })
            .await?;
        let lease = Arc::new(KeptLease {
            id: granted.id,
            ttl: self.lease,
            until_us: AtomicU64::new(now_us() + self.lease.as_micros() as u64),
            renewals: AtomicU64::new(0),
            late_renewals: AtomicU64::new(0),
        });
        let registration = PutRequest {
            key: format!("{}{name}", members_prefix(&self.service)).into(),
            value: format!("127.0.0.1:{}", 10_000 + number).into(),
            lease: lease.id,
        };
        let _: PutResponse = session.call("/etcdserverpb.KV/Put", registration).await?;
        let (stop, stopped) = oneshot::channel();
        Ok(Member {
            owned: mirror.values.subscribe(),
            task: tokio::spawn(run_member(session, Arc::clone(&lease), mirror, stopped)),
            lease,
            stop,
        })
    }

    fn tally(member: &Member) -> Tally {
        let owned = member.owned.borrow();
        Tally {
            shards: owned.values().flat_map(|shards| shards.split_whitespace()).count() as u64,
            ..member.lease.tally()
        }
    }

    async fn stop(member: Member) -> Result<Tally> {
        let tally = member.lease.tally();
        drop(member.stop);
        member.task.await.map_err(std::io::Error::from)?;
        Ok(tally)
    }

    async fn follow(&self, number: usize) -> Result<Self::Router> {
        let mut session = Session::open(&self.servers, number).await?;
        let mirror = Mirror::load(&mut session, shards_prefix(&self.service)).await?;
        let owners = mirror.values.subscribe();
        tokio::spawn(mirror.follow(session));
        Ok(owners)
    }

    fn expect_successors(router: &Self::Router, victim: &str) -> Option<BoxFuture<'static, ()>> {
        let (mut router, victim) = (router.clone(), victim.to_owned());
        let has_shards = move |owners: &BTreeMap<String, String>| owners.values().any(|owner| *owner == victim);
        let is_affected = has_shards(&router.borrow());
        is_affected.then(|| async move { drop(router.wait_for(|owners| !has_shards(owners)).await) }.boxed())
    }
}
