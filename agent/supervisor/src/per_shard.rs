//! The [pool](crate::pool) with one process for each owned shard. A process that ends is started again.

use std::{collections::BTreeMap, sync::Arc};

use agent_relay::{Backend, Backends, Guard, OwnedKey, Refusal};
use api_client::{
    peer::{Listener, Member, Owner, Serving, Shard, ShardKey, StopReason},
    shards::Token,
};
use futures::{
    FutureExt as _,
    future::{BoxFuture, ready},
};
use parking_lot::Mutex;
use statemachine_rules::backoff::Backoff;
use tokio::time::{Instant, sleep};

use crate::{
    context::{Context, placeholder},
    driver::{Checks, Job, Listening, Role, Supervisor},
    machine::{Failure, Outcome, Reason, RunId, Unsaved},
    pool::{Pool, stop_and_report},
    telemetry::Figures,
};

/// The first and the longest pause between two looks at a shard that is not served.
const CHECK_EVERY: Backoff = Backoff::from_millis(1, 100);

/// The processes of single shards.
pub struct PerShard(Arc<Supervisor<Shards>>);

struct Shards {
    context: Arc<Context>,
    takes_requests: bool,
    /// The shards from their start to the end of their stop, each with the token of that start.
    started: Mutex<BTreeMap<ShardKey, (Shard, Token)>>,
}

impl PerShard {
    /// Returns a pool without shards. Unless its processes take requests, they get no port and no health checks.
    pub fn new(context: &Arc<Context>, takes_requests: bool) -> Arc<Self> {
        let shards = Shards {
            context: Arc::clone(context),
            takes_requests,
            started: Mutex::default(),
        };

        // Only the ownership of the agent's own namespace is known.
        let custody = Arc::clone(&context.custody);
        let needs_lease = move |shard: &ShardKey| custody.is_exclusive || *shard.namespace != *custody.namespace;
        let supervisor = Supervisor::new(shards, context, None, needs_lease);
        supervisor.follow_lease();
        Arc::new(Self(supervisor))
    }
}

impl Shards {
    fn get(&self, key: &ShardKey) -> Option<(Shard, Token)> {
        self.started.lock().get(key).cloned()
    }

    fn serving(&self) -> Option<Serving> {
        self.context.member.get().map(Member::serving)
    }

    /// Waits while the shard's start has not returned yet, or its stop is on its way.
    async fn until_served(&self, key: &ShardKey) -> (Shard, Token) {
        let mut pause = CHECK_EVERY.first;
        loop {
            if let Some(started) = self.get(key).filter(|_| self.is_served(key)) {
                return started;
            }
            sleep(pause).await;
            pause = CHECK_EVERY.after(pause);
        }
    }
}

impl Role for Shards {
    type Subject = ShardKey;

    const CHECKS: Checks = Checks::Always;

    async fn prepare(&self, key: &ShardKey, _: RunId) -> Result<Job, Failure> {
        let member = self.context.member.wait().await;
        if self.takes_requests {
            member.serving().report_starting(key, true);
        }
        let (shard, token) = self.until_served(key).await;

        let namespace = key.namespace.to_string();
        let number = key.shard.to_string();
        let mut variables = vec![
            ("MESH_NAMESPACE", namespace.clone()),
            ("MESH_SHARD", number.clone()),
            ("MESH_FENCING_TOKEN", token.to_string()),
            ("MESH_FENCE", token.fence()),
        ];
        if shard.is_elastic() {
            variables.push(("MESH_RANGE", shard.range.to_string()));
        }

        Ok(Job {
            placeholders: vec![(placeholder::SHARD, number), (placeholder::NAMESPACE, namespace)],
            variables,
            listening: match self.takes_requests {
                true => Listening::OnOwnPort,
                false => Listening::Nowhere,
            },
            token: Some(token),
            proof: member.exit_proof(),
            ..Job::default()
        })
    }

    fn is_served(&self, key: &ShardKey) -> bool {
        let served = self.serving().and_then(|serving| serving.token(key));
        self.get(key).is_some_and(|(_, token)| served == Some(token))
    }

    fn on_healthy(&self, key: &ShardKey, _: Option<&str>) -> Option<Guard> {
        self.serving()?.report_starting(key, false);
        None
    }

    fn on_stall(&self, key: &ShardKey, since: Option<Instant>) {
        if let Some(serving) = self.serving() {
            serving.report_stall(Some(key), since);
        }
    }

    fn on_stable(&self, key: &ShardKey) {
        if let Some(serving) = self.serving() {
            serving.report_failure(key, None);
        }
    }

    fn on_exit(&self, key: &ShardKey, _: Option<u8>) {
        let custody = &self.context.custody;
        if let Some(keys) = self.get(key).and_then(|(shard, _)| custody.keys_of(&shard)) {
            custody.on_exit(&keys);
        }
    }

    fn on_end(&self, outcome: &Outcome<ShardKey>) {
        let Some((shard, _)) = self.get(&outcome.subject) else {
            return;
        };

        if let Some(failure) = &outcome.failure {
            let why = &failure.why;
            tracing::warn!(%shard, why, "the shard's process has ended: starting it again");
            // The mesh then tries the shard elsewhere.
            if let Some(serving) = self.serving().filter(|_| failure.series > 1) {
                serving.report_failure(&shard.key, Some(&format!("the command failed again: {why}")));
            }
        }

        // A worker acknowledges nothing, so it has lost nothing unless it has begun to save.
        let unsaved = outcome.unsaved.as_ref();
        if let Some(unsaved) = unsaved.filter(|unsaved| self.takes_requests || **unsaved != Unsaved::Unwarned) {
            let why = unsaved.describe(&format!("the process of shard {shard}"));
            tracing::error!(why, "any changes that the service had not saved are lost");
            self.context.note_failed_stop(outcome);
            self.context.unsaved.add(&shard.key.namespace, vec![shard.range], why);
        }
    }
}

impl Pool for PerShard {
    fn stop_processes(&self, shard: Option<&Shard>, reason: Reason) -> BoxFuture<'static, ()> {
        match shard {
            Some(shard) => stop_and_report(&self.0, &shard.key..=&shard.key, reason),
            None => stop_and_report(&self.0, .., reason),
        }
    }

    fn decide_saves(&self, shard: &Shard, may_save: &dyn Fn(Token) -> bool) -> bool {
        self.0.decide_saves(&shard.key..=&shard.key, may_save)
    }

    fn starts_on_demand(&self) -> bool {
        false
    }

    fn telemetry(&self) -> Figures {
        self.0.telemetry()
    }
}

impl Backends for PerShard {
    fn find(&self, key: Option<OwnedKey<'_>>) -> Backend {
        let found = key.and_then(|key| self.0.visit(&key.claim.shard).ok());
        found.unwrap_or(Backend::Refused(Refusal::NotRunning))
    }
}

impl Listener for PerShard {
    fn prepare(&self, shard: &Shard, _: Option<&Owner>) -> BoxFuture<'static, Result<(), String>> {
        ready(self.0.context.settings.shards.check(shard)).boxed()
    }

    fn start(&self, shard: &Shard, token: Token) -> Result<(), String> {
        self.0.context.settings.shards.check(shard)?;
        let started = &self.0.role.started;
        started.lock().insert(shard.key.clone(), (shard.clone(), token));
        self.0.keep(&shard.key);
        Ok(())
    }

    fn stop(&self, shard: &Shard, _: Token, _: StopReason) -> BoxFuture<'static, ()> {
        let stopped = self.stop_processes(Some(shard), Reason::Awaited);
        let supervisor = Arc::clone(&self.0);
        let key = shard.key.clone();
        Box::pin(async move {
            stopped.await;
            supervisor.role.started.lock().remove(&key);
        })
    }
}
