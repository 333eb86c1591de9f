//! The facts that a relay takes from its namespace: the shard map, the rules for reading requests, and the key of its peers.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use api_client::{
    CallOptions, Client, Consistency, Error, Result, Router,
    methods::GetNamespace,
    watch::{Event, WatchNamespaces},
};
use proto::v1::{
    self, GetNamespaceRequest, WatchNamespacesRequest,
    audit_record::record::Record,
    namespace::{HandOff, Ownership},
    watch_message::Message,
};
use statemachine_rules::{backoff::Backoff, requests::Rules};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    proof::Proofs,
    rules::{CurrentRules, Role},
    settings::NoKey,
};

/// The rules seldom change, so their watch needs few signs of life.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);
const REOPEN_AFTER: Duration = Duration::from_secs(5);
/// The pauses after a failure to get the forwarding key.
const KEY_BACKOFF: Backoff = Backoff::from_secs(1, 30);
/// The key changes only if the namespace is created again, or if the mesh loses the history in which it was made.
const REFRESH_KEY_EVERY: Duration = Duration::from_secs(300);

/// A namespace, as it was when the relay started.
#[derive(Clone)]
pub struct Namespace {
    /// Its name.
    pub name: String,
    /// Empty if the namespace names none.
    pub service: String,
    /// Its shard map, which follows the mesh.
    pub router: Router,
    /// False if its ownership is `affinity`.
    pub is_exclusive: bool,
    /// True if its shards split and merge.
    pub is_elastic: bool,
    /// True if it is bound to a store that has the data of its keys.
    pub has_store: bool,
    /// The time of its creation, in ms since 1970.
    pub created_ms: u64,
    has_one_shard: bool,
    has_overlap: Arc<AtomicBool>,
    declared: Rules,
    client: Client,
}

/// The parts of a namespace that can change while a relay runs. They follow the mesh until this is dropped.
pub struct Followed {
    pub(crate) rules: Arc<CurrentRules>,
    pub(super) proofs: Arc<Proofs>,
    _task: AbortOnDropHandle<()>,
}

impl Followed {
    /// Returns the rules that the mesh compares with the namespace's and with those of the other peers.
    pub fn rules_for_join(&self) -> v1::RequestRules {
        self.rules.for_join()
    }

    /// Returns a function that lists the present key rules.
    pub fn key_rules(&self) -> impl Fn() -> Vec<String> + use<> {
        let rules = Arc::clone(&self.rules);
        move || rules.get().key_texts()
    }

    /// Returns a function that says if a key may show only as its hash, under the present key rules.
    pub fn secret_keys(&self, no_key: NoKey) -> impl Fn(&[u8]) -> bool + Send + Sync + use<> {
        let rules = Arc::clone(&self.rules);
        move |key: &[u8]| rules.get().secrecy(no_key).is_secret(key)
    }
}

impl Namespace {
    /// Waits for the mesh.
    pub async fn connect(client: &Client, name: &str) -> Result<Self> {
        let router = Router::connect(name).client(client.clone()).await?;
        let found = read_namespace(client, name).await?;

        Ok(Self {
            name: name.to_owned(),
            router,
            is_exclusive: found.ownership() != Ownership::Affinity,
            is_elastic: found.elastic.is_some(),
            has_store: found.store.is_some(),
            created_ms: found.created_at.map_or(0, |time| {
                time.seconds.unsigned_abs() * 1_000 + u64::from(time.nanos.unsigned_abs() / 1_000_000)
            }),
            has_one_shard: found.elastic.is_none() && found.shards == 1,
            has_overlap: Arc::new(has_overlap(&found).into()),
            declared: declared_rules(&found),
            service: found.service,
            client: client.clone(),
        })
    }

    /// Returns true if a shard's next owner starts before the last one has stopped.
    pub fn has_overlap(&self) -> bool {
        self.has_overlap.load(Ordering::Relaxed)
    }

    /// Fails if the namespace belongs to another service.
    pub fn check_service(&self, service: &str) -> Result<()> {
        if self.service.is_empty() || self.service == service {
            return Ok(());
        }
        let detail = format!("cannot serve {}: it belongs to the service {}", self.name, self.service);
        Err(Error::invalid(detail, "correct the service's or the namespace's name"))
    }

    /// Begins to follow the namespace for a relay. Fails if the relay's `own` rules contradict it.
    pub async fn follow(&self, own: Rules, role: Role) -> Result<Followed> {
        let rules = CurrentRules::new(&self.name, self.has_one_shard, own, &self.declared, role).map_err(|why| {
            let hint = format!("`mesh namespaces get {}` shows the namespace's rules", self.name);
            Error::invalid(format!("cannot route the requests of {}: {why}", self.name), hint)
        })?;
        let rules = Arc::new(rules);
        let proofs = Arc::new(Proofs::default());
        if let Err(error) = proofs.fetch_key(&self.client, &self.name).await {
            // A peer without the key would take every other peer for a client. A proxy must start without a quorum too.
            if role == Role::Peer {
                return Err(error);
            }
            tracing::warn!(%error, "owners will see this proxy as the client until it has the forwarding key");
        }

        let task = self.clone().keep_current(Arc::clone(&rules), Arc::clone(&proofs));
        Ok(Followed {
            rules,
            proofs,
            _task: AbortOnDropHandle::new(tokio::spawn(task)),
        })
    }

    /// The router's client outlasts the service's token, for as long as the peer does.
    pub fn current_client(&self) -> Client {
        self.router.client().unwrap_or_else(|| self.client.clone())
    }

    async fn keep_current(self, rules: Arc<CurrentRules>, proofs: Arc<Proofs>) {
        // The namespace may have been created again or restored, with another key. Python's workers refuse the old one.
        let changed = Notify::new();
        let follow_rules = async {
            loop {
                let error = self.watch_rules(&rules, &changed).await;
                tracing::debug!(%error, "cannot watch the namespace's request rules");
                sleep(REOPEN_AFTER).await;
            }
        };
        let follow_key = async {
            let mut retry_after = (!proofs.has_key()).then_some(KEY_BACKOFF.first);
            loop {
                // A change and the end of the pause both call for a fetch.
                _ = timeout(retry_after.unwrap_or(REFRESH_KEY_EVERY), changed.notified()).await;

                retry_after = match proofs.fetch_key(&self.current_client(), &self.name).await {
                    Ok(()) => None,
                    Err(error) => {
                        tracing::debug!(%error, "cannot get the forwarding key");
                        Some(retry_after.map_or(KEY_BACKOFF.first, |pause| KEY_BACKOFF.after(pause)))
                    }
                };
            }
        };
        tokio::join!(follow_rules, follow_key);
    }

    async fn watch_rules(&self, rules: &CurrentRules, changed: &Notify) -> Error {
        let mut watch = self.current_client().watch::<WatchNamespaces>(WatchNamespacesRequest {
            id: self.name.clone(),
            snapshot: true,
            progress_interval: PROGRESS_EVERY.try_into().ok(),
            ..WatchNamespacesRequest::default()
        });
        loop {
            match watch.next().await {
                Ok(Event::Message { message, .. }) => {
                    if let Some(namespace) = namespace_in(message) {
                        rules.follow(&declared_rules(&namespace));
                        let had_overlap = self.has_overlap.swap(has_overlap(&namespace), Ordering::Relaxed);
                        if has_overlap(&namespace) && !had_overlap {
                            tracing::info!("the namespace's hand-off has become `overlap`");
                        }
                        changed.notify_one();
                    }
                }
                Ok(Event::Interrupted { .. }) => {}
                Err(error) => return error,
            }
        }
    }
}

/// A proxy can start while the mesh has no quorum. Older rules do no harm: a watch renews them, and a join is checked.
async fn read_namespace(client: &Client, name: &str) -> Result<v1::Namespace> {
    let request = GetNamespaceRequest { id: name.into() };
    let local = CallOptions {
        consistency: Some(Consistency::Local),
        ..CallOptions::default()
    };
    let response = match client.get_namespace(request.clone()).await {
        Err(error) if error.retryable() => client.call::<GetNamespace>(request, local).await,
        response => response,
    };
    Ok(response?.message)
}

fn namespace_in(message: v1::WatchMessage) -> Option<v1::Namespace> {
    let latest = match message.message? {
        Message::Snapshot(mut snapshot) => snapshot.items.pop()?,
        Message::Unit(mut unit) => unit.changes.pop()?.after?,
        Message::Begun(_) | Message::Progress(_) => return None,
    };
    match latest.record? {
        Record::Namespace(namespace) => Some(namespace),
        _ => None,
    }
}

fn has_overlap(namespace: &v1::Namespace) -> bool {
    namespace
        .policy
        .is_some_and(|policy| policy.hand_off() == HandOff::Overlap)
}

/// The mesh has checked the texts, and made them canonical.
fn declared_rules(namespace: &v1::Namespace) -> Rules {
    let v1::RequestRules { keys, reads, streams } = namespace.requests.clone().unwrap_or_default();
    Rules { keys, reads, streams }
}
