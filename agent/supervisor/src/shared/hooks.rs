//! The requests of `--hooks`. `docs/reference/agent-rules.md` lists their paths and fields.

use std::{sync::Arc, time::Duration};

use agent_relay::Client;
use api_client::{
    peer::{Owner, Shard, StopReason},
    shards::Token,
};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::{Request, Uri, header::CONTENT_TYPE};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::Service;
use crate::health;

/// The place of a service's hooks.
pub struct HookSettings {
    /// The URL below which they are. Without a host, they are at the service's own address.
    pub url: Uri,
    /// The longest wait for a response.
    pub timeout: Duration,
    /// True if the service has the hook `/resize`.
    pub has_resize: bool,
}

/// The last segment of a hook's path, and its body.
pub(super) struct Hook {
    pub name: &'static str,
    body: Value,
}

impl Hook {
    fn new(name: &'static str, body: Value) -> Self {
        Self { name, body }
    }

    pub fn prepare(shard: &Shard, owner: Option<&Owner>) -> Self {
        Self::new("prepare", describe(shard, describe_owner(owner)))
    }

    pub fn abandon(shard: &Shard) -> Self {
        Self::new("abandon", describe(shard, json!({})))
    }

    pub fn start(shard: &Shard, token: Token) -> Self {
        Self::new("start", describe_owned(shard, token))
    }

    pub fn stop(shard: &Shard, token: Token, reason: StopReason) -> Self {
        let mut body = describe_owned(shard, token);
        body["why"] = json!(reason.as_str());
        Self::new("stop", body)
    }

    pub fn follow(shard: &Shard, owner: &Owner) -> Self {
        Self::new("follow", describe(shard, describe_owner(Some(owner))))
    }

    pub fn unfollow(shard: &Shard) -> Self {
        Self::new("unfollow", describe(shard, json!({})))
    }

    pub fn resize(old: &[(Shard, Token)], new: &[(Shard, Token)]) -> Self {
        Self::new("resize", json!({ "old": describe_all(old), "new": describe_all(new) }))
    }
}

/// Adds a shard's own fields to a JSON object.
fn describe(shard: &Shard, mut fields: Value) -> Value {
    fields["namespace"] = json!(*shard.key.namespace);
    fields["shard"] = json!(shard.key.shard);
    if shard.is_elastic() {
        let [first, last] = [shard.range.first, shard.range.last].map(|hash| format!("{hash:016x}"));
        fields["range"] = json!({ "first": first, "last": last });
    }
    fields
}

pub(super) fn describe_owned(shard: &Shard, token: Token) -> Value {
    describe(shard, json!({ "token": token.to_string(), "fence": token.fence() }))
}

fn describe_all(shards: &[(Shard, Token)]) -> Value {
    Value::from_iter(shards.iter().map(|(shard, token)| describe_owned(shard, *token)))
}

fn describe_owner(owner: Option<&Owner>) -> Value {
    json!({ "owner": owner.map(|owner| json!({ "id": owner.id, "endpoints": owner.endpoints })) })
}

#[derive(Clone)]
pub(super) struct Hooks {
    service: Arc<Service>,
    client: Arc<Client>,
}

impl Hooks {
    pub fn new(service: Arc<Service>) -> Self {
        Self {
            service,
            client: Arc::new(Client::own()),
        }
    }

    /// Does nothing without `--hooks`, or once the service has been stopped for good.
    pub fn post(&self, hook: Hook) -> BoxFuture<'static, Result<(), String>> {
        self.clone().send(hook).boxed()
    }

    async fn send(self, Hook { name, body }: Hook) -> Result<(), String> {
        let settings = &self.service.settings;
        let Some(HookSettings {
            url, timeout: limit, ..
        }) = &settings.hooks
        else {
            return Ok(());
        };
        if self.service.is_stopped() {
            return Ok(());
        }

        let request = Request::post(format!("{}/{name}", url.path().trim_end_matches('/')))
            .header(CONTENT_TYPE, "application/json")
            .body(Bytes::from(body.to_string()).into());
        let address = url
            .authority()
            .map_or(&*settings.address, |authority| authority.as_str());

        match timeout(*limit, health::call(&self.client, address, request)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(why)) => Err(format!("the hook /{name} failed: {why}")),
            Err(_) => Err(format!(
                "the hook /{name} has not responded within {limit:?} (--hook-timeout)"
            )),
        }
    }
}
