//! Tells a service that takes requests of its shards: by hooks, in a file, or with a restart.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use api_client::{
    peer::{Duty, Owner, ShardKey, Why, fail_stop},
    shards::Token,
};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::{Request, Uri, header::CONTENT_TYPE};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{runtime::Handle, time::timeout};

use super::service::Service;
use crate::{
    health,
    options::{AgentOptions, Cache},
};

pub(crate) struct ServiceDuty {
    hooks: Hooks,
    restarts: bool,
    shards_file: Option<PathBuf>,
    /// The shards that are started now.
    started: Mutex<BTreeMap<ShardKey, Token>>,
    /// The shards that the service's process may have in its memory. The lock is held during a restart.
    remembered: Mutex<BTreeMap<ShardKey, Token>>,
}

#[derive(Clone)]
struct Hooks {
    service: Arc<Service>,
    url: Option<Uri>,
    timeout: Duration,
}

impl Hooks {
    /// Posts to one hook. `fields` are added to those of the shard.
    async fn post(self, name: &str, shard: ShardKey, mut fields: Value) -> Result<(), String> {
        let Some(url) = self.url.as_ref().filter(|_| !self.service.is_stopped()) else {
            return Ok(());
        };
        (fields["namespace"], fields["shard"]) = (json!(*shard.namespace), json!(shard.shard));
        let request = Request::post(format!("{}/{name}", url.path().trim_end_matches('/')))
            .header(CONTENT_TYPE, "application/json")
            .body(Bytes::from(fields.to_string()).into());
        let address = url.authority().map_or("", |authority| authority.as_str());
        match timeout(self.timeout, health::call(&self.service.client, address, request)).await {
            Ok(called) => called
                .map(drop)
                .map_err(|why| format!("the hook /{name} failed: {why}")),
            Err(_) => Err(format!("the hook /{name} has not responded within {:?}", self.timeout)),
        }
    }
}

impl ServiceDuty {
    pub fn new(options: &AgentOptions, service: Arc<Service>) -> api_client::Result<Self> {
        let duty = Self {
            hooks: Hooks {
                service,
                url: options.hooks.clone(),
                timeout: options.hook_timeout,
            },
            restarts: options.cache == Some(Cache::Restart),
            shards_file: options.shards_file.clone(),
            started: Mutex::default(),
            remembered: Mutex::default(),
        };
        let written = duty.change_started(|_| {});
        written.map_err(|why| api_client::Error::invalid(why, "give --shards-file a path in a writable folder"))?;
        Ok(duty)
    }

    fn change_started(&self, change: impl FnOnce(&mut BTreeMap<ShardKey, Token>)) -> Result<(), String> {
        let mut started = self.started.lock();
        change(&mut started);
        let Some(path) = &self.shards_file else { return Ok(()) };
        write_shards(path, &started).map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    /// Restarts the service if another owner may have changed a shard that it remembers.
    fn forget_stale(&self, shard: &ShardKey, token: Token) -> Result<(), String> {
        let mut remembered = self.remembered.lock();
        if remembered.get(shard).is_some_and(|before| *before != token) {
            tracing::info!(%shard, "restarting the service, which has served this shard before");
            let restarted = Handle::current().block_on(self.hooks.service.restart());
            restarted.map_err(|error| error.detail().to_owned())?;
            // A shard that is stopping is in this list too, and its last requests may reach the new process.
            remembered.clone_from(&self.started.lock());
        }
        remembered.insert(shard.clone(), token);
        self.started.lock().insert(shard.clone(), token);
        Ok(())
    }
}

fn write_shards(path: &Path, shards: &BTreeMap<ShardKey, Token>) -> io::Result<()> {
    let shards = shards
        .iter()
        .map(|(key, token)| json!({ "namespace": *key.namespace, "shard": key.shard, "token": token.to_string() }));
    let draft = path.with_added_extension("draft");
    fs::write(&draft, json!({ "shards": Vec::from_iter(shards) }).to_string())?;
    fs::rename(draft, path)
}

impl Duty for ServiceDuty {
    fn prepare(&self, shard: &ShardKey) -> BoxFuture<'static, Result<(), String>> {
        self.prepare_from(shard, None)
    }

    fn prepare_from(&self, shard: &ShardKey, owner: Option<&Owner>) -> BoxFuture<'static, Result<(), String>> {
        let owner = owner.map(|owner| json!({ "id": owner.id, "endpoints": owner.endpoints }));
        let fields = json!({ "owner": owner });
        self.hooks.clone().post("prepare", shard.clone(), fields).boxed()
    }

    fn abandon(&self, shard: &ShardKey) {
        if let Err(why) = Handle::current().block_on(self.hooks.clone().post("abandon", shard.clone(), json!({}))) {
            tracing::warn!(%shard, why, "cannot abandon the shard");
        }
    }

    fn start(&self, _: &ShardKey, _: Token) {}

    fn try_start(&self, shard: &ShardKey, token: Token) -> Result<(), String> {
        if self.restarts {
            self.forget_stale(shard, token)?;
        }
        self.change_started(|started| _ = started.insert(shard.clone(), token))?;
        let fields = json!({ "token": token.to_string() });
        Handle::current().block_on(self.hooks.clone().post("start", shard.clone(), fields))
    }

    fn stop(&self, shard: &ShardKey, token: Token, why: Why) -> BoxFuture<'static, ()> {
        let overdue = self.hooks.service.count_overdue(shard);
        if overdue > 0 {
            fail_stop(format!("requests still run after --drain: {overdue}"));
        }
        if let Err(why) = self.change_started(|started| _ = started.remove(shard)) {
            tracing::warn!(why, "the shards file is out of date");
        }
        let fields = json!({ "token": token.to_string(), "why": format!("{why:?}").to_lowercase() });
        let posted = self.hooks.clone().post("stop", shard.clone(), fields);
        posted.map(|posted| posted.unwrap_or_else(|why| fail_stop(why))).boxed()
    }
}
