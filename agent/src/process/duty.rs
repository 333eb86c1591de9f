//! Tells a service that takes requests of its shards: by hooks, in a file, or with a restart.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use api_client::{
    peer::{Listener, Owner, Resizing, Shard, StopReason, fail_stop},
    shards::Token,
};
use api_input::file::ReplaceOptions;
use bytes::Bytes;
use futures::{
    FutureExt as _, TryFutureExt as _,
    future::{BoxFuture, ready},
};
use http::{Request, Uri, header::CONTENT_TYPE};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{runtime::Handle, time::timeout};

use super::{
    memory::{Mark, Memory},
    service::Service,
};
use crate::{
    custody::{Purpose, describe_overdue},
    health,
    options::AgentOptions,
};

pub(crate) struct ServiceDuty {
    options: Arc<AgentOptions>,
    hooks: Hooks,
    resizing: Resizing,
    /// The shards file, and the started shards that it lists.
    file: Option<(PathBuf, Mutex<BTreeMap<Shard, Token>>)>,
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
        let service_address = self.service.upstream.address.as_str();
        let address = url.authority().map_or(service_address, |authority| authority.as_str());
        match timeout(
            self.timeout,
            health::call(&self.service.upstream.client, address, request),
        )
        .await
        {
            Ok(called) => called
                .map(drop)
                .map_err(|why| format!("the hook /{name} failed: {why}")),
            Err(_) => Err(format!(
                "the hook /{name} has not responded within {:?} (--hook-timeout)",
                self.timeout
            )),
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
    describe(shard, json!({ "token": token.to_string(), "fence": token.fence() }))
}

fn describe_owner(owner: Option<&Owner>) -> Value {
    json!({ "owner": owner.map(|owner| json!({ "id": owner.id, "endpoints": owner.endpoints })) })
}

impl ServiceDuty {
    pub fn new(options: &Arc<AgentOptions>, service: Arc<Service>) -> api_client::Result<Self> {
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
            options: Arc::clone(options),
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
    async fn forget_stale(&self, shard: &Shard, token: Token) -> Result<(), String> {
        let (service, custody) = (&self.hooks.service, &self.hooks.service.custody);
        let Some(memory) = &service.memory else { return Ok(()) };
        let _starting = custody
            .scope(shard)
            .map(|scope| custody.add_gate(scope, Purpose::Start));
        // Hooks need a running process.
        let _restarting = match custody.limits.exits_first && !memory.lock().is_stale(shard, token) {
            true => None,
            false => Some(service.restarting.lock().await),
        };
        if memory.lock().is_stale(shard, token) {
            tracing::info!(%shard, "restarting the service, which has served this shard before");
            service
                .replace_process()
                .await
                .map_err(|error| error.detail().to_owned())?;
        }
        memory.lock().serve(shard, service.idle_mark);
        Ok(())
    }

    fn change_memory(&self, change: impl FnOnce(&mut Memory)) {
        if let Some(memory) = &self.hooks.service.memory {
            change(&mut memory.lock());
        }
    }
}

fn write_shards(path: &Path, shards: &BTreeMap<Shard, Token>) -> io::Result<()> {
    let shards = shards.iter().map(|(shard, token)| describe_owned(shard, *token));
    let draft = path.with_added_extension("draft");
    let content = json!({ "shards": Vec::from_iter(shards) }).to_string();
    api_input::file::replace(path, &draft, content.as_bytes(), ReplaceOptions::UNSYNCED)
}

impl Listener for ServiceDuty {
    fn prepare(&self, shard: &Shard, owner: Option<&Owner>) -> BoxFuture<'static, Result<(), String>> {
        let body = describe(shard, describe_owner(owner));
        let (checked, posted) = (
            self.options.check_shard(shard),
            self.hooks.clone().post("prepare", body),
        );
        ready(checked).and_then(|()| posted).boxed()
    }

    fn abandon(&self, shard: &Shard) {
        self.hooks.notify("abandon", shard, json!({}));
    }

    fn start(&self, shard: &Shard, token: Token) -> Result<(), String> {
        self.options.check_shard(shard)?;
        self.reading.lock().remove(shard);
        Handle::current().block_on(self.forget_stale(shard, token))?;
        self.change_file(|started| _ = started.insert(shard.clone(), token))?;
        Handle::current().block_on(self.hooks.clone().post("start", describe_owned(shard, token)))
    }

    fn stop(&self, shard: &Shard, token: Token, reason: StopReason) -> BoxFuture<'static, ()> {
        let custody = &self.hooks.service.custody;
        let serving = custody.serving.get().filter(|_| reason == StopReason::Token);
        let next = serving.map_or(token, |serving| serving.continued_token(token));
        self.change_memory(|memory| memory.stop(shard, Some(next)));
        let overdue = custody.scope(shard).map_or(0, |scope| custody.count_requests(&scope));
        if overdue > 0 {
            fail_stop(describe_overdue(overdue));
        }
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
        self.change_memory(|memory| memory.serve(shard, Mark::Read));
        self.hooks.notify("follow", shard, describe_owner(Some(owner)));
    }

    fn unfollow(&self, shard: &Shard) {
        let was_reader = self.reading.lock().remove(shard);
        if was_reader {
            self.change_memory(|memory| memory.stop(shard, None));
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
