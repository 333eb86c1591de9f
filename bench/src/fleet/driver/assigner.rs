//! The program that assigns a service's shards on etcd. It gives those of a departed member to the least loaded ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tokio::sync::watch;

use crate::{
    Result,
    etcd::messages::{PutRequest, PutResponse, RequestOp, TxnRequest},
    fleet::{
        clients::{Mirror, Servers, Session, members_prefix, owned_key, shards_prefix},
        terms::now_us,
    },
};

/// The default of etcd's `--max-txn-ops`.
const TXN_OPS_MAX: usize = 128;

/// The last time at which an assigner saw each member's registration end.
pub(super) type Departures = BTreeMap<String, u64>;

/// Keeps all shards of a service assigned. Returns only with an error.
pub(super) async fn assign(
    servers: Arc<Servers>,
    service: String,
    shards: usize,
    departures: watch::Sender<Departures>,
) -> Result<()> {
    let (mut reader, mut writer) = (Session::open(&servers, 0).await?, Session::open(&servers, 0).await?);
    let mirror = Mirror::load(&mut reader, members_prefix(&service)).await?;
    let mut registered = mirror.values.subscribe();
    let mut assignment = Assignment {
        service,
        owned: BTreeMap::new(),
        unowned: (0..shards).collect(),
    };
    let repair = async {
        loop {
            let departed = assignment.set_members(&registered.borrow_and_update());
            departures.send_modify(|all| all.extend(departed.iter().map(|name| (name.clone(), now_us()))));
            let mut writes = assignment.place();
            writes.extend(departed.iter().map(|name| put(owned_key(name), String::new())));
            for operations in writes.chunks(TXN_OPS_MAX) {
                let success = operations.to_vec();
                let _: PutResponse = writer.call("/etcdserverpb.KV/Txn", TxnRequest { success }).await?;
            }
            if registered.changed().await.is_err() {
                return Ok(());
            }
        }
    };
    tokio::select! {
        result = repair => result,
        () = mirror.follow(reader) => Ok(()),
    }
}

struct Assignment {
    service: String,
    /// The shards of each registered member.
    owned: BTreeMap<String, Vec<usize>>,
    unowned: Vec<usize>,
}

impl Assignment {
    /// Takes the registrations over, and returns the members that have departed.
    fn set_members(&mut self, registered: &BTreeMap<String, String>) -> Vec<String> {
        let departed = self.owned.keys().filter(|name| !registered.contains_key(*name));
        let departed: Vec<String> = departed.cloned().collect();
        for name in &departed {
            self.unowned.extend(self.owned.remove(name).into_iter().flatten());
        }
        for name in registered.keys() {
            self.owned.entry(name.clone()).or_default();
        }
        departed
    }

    /// Places the unowned shards, and returns the writes that publish this.
    fn place(&mut self) -> Vec<RequestOp> {
        let (mut writes, mut gainers) = (Vec::new(), BTreeSet::new());
        while let Some((name, owned)) = self.owned.iter_mut().min_by_key(|(_, owned)| owned.len())
            && let Some(shard) = self.unowned.pop()
        {
            owned.push(shard);
            gainers.insert(name.clone());
            writes.push(put(format!("{}{shard}", shards_prefix(&self.service)), name.clone()));
        }
        for name in gainers {
            let shards: Vec<String> = self.owned[&name].iter().map(usize::to_string).collect();
            writes.push(put(owned_key(&name), shards.join(" ")));
        }
        writes
    }
}

fn put(key: String, value: String) -> RequestOp {
    let (key, value) = (key.into(), value.into());
    RequestOp {
        request_put: Some(PutRequest { key, value, lease: 0 }),
    }
}
