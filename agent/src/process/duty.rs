//! Tells a service that takes requests of its shards: by hooks, in a file, or with a restart.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use api_client::{
    peer::{Listener, Owner, Resizing, Shard, StopReason, fail_stop},
    shards::Token,
};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::{Request, Uri, header::CONTENT_TYPE};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{runtime::Handle, time::timeout};

use super::{memory::Memory, service::Service};
use crate::{
    health,
    options::{AgentOptions, Cache},
};

pub(crate) struct ServiceDuty {
    hooks: Hooks,
    resizing: Resizing,
    /// The shards file, and the started shards that it lists.
    file: Option<(PathBuf, Mutex<BTreeMap<Shard, Token>>)>,
    /// Present under `--cache restart`.
    memory: Option<Mutex<Memory>>,
    /// Held during a restart, so that other starts wait for it.
    restarting: Mutex<()>,
    /// The shards of which this peer is a reader.
    reading: Mutex<BTreeSet<Shard>>,
}

#[derive(Clone)]
struct Hooks {
    service: Arc<Service>,
    url: Option<Uri>,
    timeout: Duration,
}

impl Hooks {
    async fn post(self, name: &str, body: Value) -> Result<(), String> {
        let Some(url) = self.url.as_ref().filter(|_| !self.service.is_stopped()) else {
            return Ok(());
        };
        let request = Request::post(format!("{}/{name}", url.path().trim_end_matches('/')))
            .header(CONTENT_TYPE, "application/json")
            .body(Bytes::from(body.to_string()).into());
        let address = url.authority().map_or("", |authority| authority.as_str());
        match timeout(self.timeout, health::call(&self.service.client, address, request)).await {
            Ok(called) => called
                .map(drop)
                .map_err(|why| format!("the hook /{name} failed: {why}")),
            Err(_) => Err(format!("the hook /{name} has not responded within {:?}", self.timeout)),
        }
    }

    /// Posts to a hook whose failure is only logged, and waits for it.
    fn notify(&self, name: &str, shard: &Shard, fields: Value) {
        if let Err(why) = Handle::current().block_on(self.clone().post(name, describe(shard, fields))) {
            tracing::warn!(%shard, why, "cannot {name} the shard");
        }
    }
}

/// Adds a shard's own fields to a JSON object.
fn describe(shard: &Shard, mut fields: Value) -> Value {
    (fields["namespace"], fields["shard"]) = (json!(*shard.key.namespace), json!(shard.key.shard));
    if shard.is_elastic() {
        let [first, last] = [shard.range.first, shard.range.last].map(|hash| format!("{hash:016x}"));
        fields["range"] = json!({ "first": first, "last": last });
    }
    fields
}

fn describe_owned(shard: &Shard, token: Token) -> Value {
    describe(shard, json!({ "token": token.to_string() }))
}

fn describe_owner(owner: Option<&Owner>) -> Value {
    json!({ "owner": owner.map(|owner| json!({ "id": owner.id, "endpoints": owner.endpoints })) })
}

impl ServiceDuty {
    pub fn new(options: &AgentOptions, service: Arc<Service>) -> api_client::Result<Self> {
        let resizing = match (&options.hooks, &options.shards_file) {
            (Some(_), _) if !options.resize_hook => Resizing::Restart,
            (None, None) => Resizing::Swap,
            _ => Resizing::Call,
        };
        let duty = Self {
            hooks: Hooks {
                service,
                url: options.hooks.clone(),
                timeout: options.hook_timeout,
            },
            resizing,
            file: options.shards_file.clone().map(|path| (path, Mutex::default())),
            memory: (options.cache == Some(Cache::Restart)).then(Mutex::default),
            restarting: Mutex::default(),
            reading: Mutex::default(),
        };
        let written = duty.change_file(|_| {});
        written.map_err(|why| api_client::Error::invalid(why, "give --shards-file a path in a writable folder"))?;
        Ok(duty)
    }

    fn change_file(&self, change: impl FnOnce(&mut BTreeMap<Shard, Token>)) -> Result<(), String> {
        let Some((path, started)) = &self.file else {
            return Ok(());
        };
        let mut started = started.lock();
        change(&mut started);
        write_shards(path, &started).map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    fn change_file_or_warn(&self, change: impl FnOnce(&mut BTreeMap<Shard, Token>)) {
        if let Err(why) = self.change_file(change) {
            tracing::warn!(why, "the shards file is out of date");
        }
    }

    /// Restarts the service if another owner may have changed a key of the shard that it remembers.
    fn forget_stale(&self, shard: &Shard, token: Token) -> Result<(), String> {
        let Some(memory) = &self.memory else { return Ok(()) };
        let _restarting = self.restarting.lock();
        if memory.lock().is_stale(shard, token) {
            tracing::info!(%shard, "restarting the service, which has served this shard before");
            let restarted = Handle::current().block_on(self.hooks.service.restart());
            restarted.map_err(|error| error.detail().to_owned())?;
            memory.lock().forget();
        }
        memory.lock().serve(shard, Some(token));
        Ok(())
    }

    fn change_memory(&self, change: impl FnOnce(&mut Memory)) {
        if let Some(memory) = &self.memory {
            change(&mut memory.lock());
        }
    }
}

fn write_shards(path: &Path, shards: &BTreeMap<Shard, Token>) -> io::Result<()> {
    let shards = shards.iter().map(|(shard, token)| describe_owned(shard, *token));
    let draft = path.with_added_extension("draft");
    fs::write(&draft, json!({ "shards": Vec::from_iter(shards) }).to_string())?;
    fs::rename(draft, path)
}

impl Listener for ServiceDuty {
    fn prepare(&self, shard: &Shard, owner: Option<&Owner>) -> BoxFuture<'static, Result<(), String>> {
        let body = describe(shard, describe_owner(owner));
        self.hooks.clone().post("prepare", body).boxed()
    }

    fn abandon(&self, shard: &Shard) {
        self.hooks.notify("abandon", shard, json!({}));
    }

    fn start(&self, shard: &Shard, token: Token) -> Result<(), String> {
        self.reading.lock().remove(shard);
        self.forget_stale(shard, token)?;
        self.change_file(|started| _ = started.insert(shard.clone(), token))?;
        Handle::current().block_on(self.hooks.clone().post("start", describe_owned(shard, token)))
    }

    fn stop(&self, shard: &Shard, token: Token, reason: StopReason) -> BoxFuture<'static, ()> {
        let overdue = self.hooks.service.count_overdue(shard);
        if overdue > 0 {
            fail_stop(format!("requests still run after --drain: {overdue}"));
        }
        self.change_memory(|memory| memory.stop(shard));
        self.change_file_or_warn(|started| _ = started.remove(shard));
        let mut body = describe_owned(shard, token);
        body["why"] = json!(reason.as_str());
        let posted = self.hooks.clone().post("stop", body);
        posted.map(|posted| posted.unwrap_or_else(|why| fail_stop(why))).boxed()
    }

    fn follow(&self, shard: &Shard, owner: &Owner, is_reader: bool) {
        if !is_reader {
            return self.unfollow(shard);
        }
        self.reading.lock().insert(shard.clone());
        self.change_memory(|memory| memory.serve(shard, None));
        self.hooks.notify("follow", shard, describe_owner(Some(owner)));
    }

    fn unfollow(&self, shard: &Shard) {
        let was_reader = self.reading.lock().remove(shard);
        if was_reader {
            self.change_memory(|memory| memory.stop(shard));
            self.hooks.notify("unfollow", shard, json!({}));
        }
    }

    fn resizing(&self) -> Resizing {
        self.resizing
    }

    fn resize(&self, old: &[(Shard, Token)], new: &[(Shard, Token)]) -> BoxFuture<'static, Result<(), String>> {
        self.change_file_or_warn(|started| {
            for (shard, _) in old {
                started.remove(shard);
            }
            started.extend(new.iter().cloned());
        });
        let [old, new] =
            [old, new].map(|shards| Vec::from_iter(shards.iter().map(|(shard, token)| describe_owned(shard, *token))));
        let body = json!({ "old": old, "new": new });
        self.hooks.clone().post("resize", body).boxed()
    }
}
