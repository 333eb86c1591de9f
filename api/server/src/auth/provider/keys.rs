//! A provider's public keys. Each node fetches them itself, and keeps the last good set on disk.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use api_https::{
    Client,
    kubernetes::Api,
    oidc::{DISCOVERY_PATH, Metadata},
};
use api_input::file::ReplaceOptions;
use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use proto::codes::Code;
use serde_json::{Value, json};
use statemachine::audit::request_hash;
use tokio::time::Instant;

use super::config::ProviderConfig;
use crate::{
    Error,
    auth::{
        cache::TokenCache,
        jwks,
        token::{Key, Token},
        unauthenticated,
    },
};

/// The time between two fetches. It bounds how long a withdrawn key stays valid.
const REFRESH_AFTER: Duration = Duration::from_secs(600);
/// The time between two fetches after a failure.
const REFETCH_AFTER: Duration = Duration::from_secs(60);
/// The time between two fetches for unknown keys. A joining peer retries for longer.
const UNKNOWN_KEY_AFTER: Duration = Duration::from_secs(10);
/// The time between two fetches while there is no key at all.
const FIRST_RETRY_AFTER: Duration = Duration::from_secs(2);
/// A request waits this long for a fetch.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// Maximum number of keys of one issuer. A token without `kid` is checked against each.
const KEYS_MAX: usize = 100;

/// The origin of the keys.
enum Source {
    File,
    Discovery { https: Client, issuer: String },
    InCluster(Api),
}

/// One version of an issuer's keys.
struct IssuerKeys {
    issuer: String,
    keys: Vec<Key>,
    /// The stored form: a JWK set with the additional field `issuer`.
    document: Value,
}

impl IssuerKeys {
    fn parse(issuer: &str, key_set: &[u8]) -> Result<Self, String> {
        let keys = jwks::read(key_set)?.usable;
        if !(1..=KEYS_MAX).contains(&keys.len()) {
            return Err(format!("it has {} usable keys, instead of 1 to {KEYS_MAX}", keys.len()));
        }
        let set: Value = serde_json::from_slice(key_set).unwrap_or_default();
        Ok(Self {
            issuer: issuer.to_owned(),
            keys,
            document: json!({ "issuer": issuer, "keys": set["keys"] }),
        })
    }

    fn load(file: &Path) -> Option<Self> {
        let stored = fs::read(file).ok()?;
        let document: Value = serde_json::from_slice(&stored).ok()?;
        Self::parse(document["issuer"].as_str()?, &stored).ok()
    }
}

/// The start times of the last fetches.
#[derive(Default)]
struct FetchTimes {
    any: Option<Instant>,
    for_unknown_key: Option<Instant>,
}

/// The keys of one provider.
pub(in crate::auth) struct KeyStore {
    name: String,
    source: Source,
    file: PathBuf,
    current: ArcSwapOption<IssuerKeys>,
    /// The keys before the last change.
    previous: ArcSwapOption<IssuerKeys>,
    /// The reason why the last fetch failed.
    failure: Mutex<Option<String>>,
    /// A running fetch holds this lock.
    fetches: Arc<tokio::sync::Mutex<FetchTimes>>,
    /// It is cleared if the keys change.
    verified: Arc<TokenCache>,
}

impl KeyStore {
    pub(super) fn open(config: &ProviderConfig, verified: Arc<TokenCache>) -> Result<Self, String> {
        let name = config.name().to_owned();
        let file = format!("{}.json", request_hash(&[name.as_bytes()]));
        let file = config.keys_dir.join(file);
        let (source, keys) = match &config.jwks {
            Some(key_set) => {
                let keys = IssuerKeys::parse(&config.issuer, key_set);
                (Source::File, Some(keys.map_err(|why| format!("`jwks_file`: {why}"))?))
            }
            None if config.issuer.is_empty() => (Source::InCluster(Api::in_cluster()?), IssuerKeys::load(&file)),
            None => {
                let https = Client::new(config.authorities.as_deref()).map_err(|why| format!("`ca_file`: {why}"))?;
                let issuer = config.issuer.clone();
                (Source::Discovery { https, issuer }, IssuerKeys::load(&file))
            }
        };
        Ok(Self {
            name,
            source,
            file,
            current: ArcSwapOption::from_pointee(keys),
            previous: ArcSwapOption::empty(),
            failure: Mutex::default(),
            fetches: Arc::default(),
            verified,
        })
    }

    /// Returns the `iss` of the provider's tokens. A cluster's issuer is unknown until the first fetch.
    pub(super) fn issuer(&self) -> Option<String> {
        match &self.source {
            Source::Discovery { issuer, .. } => Some(issuer.clone()),
            Source::File | Source::InCluster(_) => self.current.load().as_ref().map(|keys| keys.issuer.clone()),
        }
    }

    /// Describes the failure of the last fetch, if it failed.
    pub(in crate::auth) fn failure(&self) -> Option<String> {
        let why = self.failure.lock().clone()?;
        Some(format!("cannot fetch the keys of {}: {why}", self.name))
    }

    /// # Errors
    /// `unavailable` if the key may be one that this node could not fetch, or else `unauthenticated`.
    pub(super) fn check_signature(&self, token: &Token<'_>) -> Result<(), Error> {
        let current = self.current.load();
        if current.as_ref().is_some_and(|keys| token.is_signed_by(&keys.keys)) {
            return Ok(());
        }
        let pending = || format!("the keys of {} have not arrived yet", self.name);
        match self.failure().or_else(|| current.is_none().then(pending)) {
            Some(why) if !has_key_for(&self.current, token) => Err(Error::new(Code::Unavailable, why)
                .hint("check the provider and its settings; tokens of local keys and certificates still work")),
            _ => Err(
                unauthenticated(format!("the token is not signed by a key of {}", self.name)).hint("get a new token"),
            ),
        }
    }

    /// Starts a fetch if one is due. Does not wait for it.
    pub(in crate::auth) fn refresh(self: &Arc<Self>) {
        let interval = match (self.current.load().is_some(), self.failure.lock().is_some()) {
            (false, _) => FIRST_RETRY_AFTER,
            (true, true) => REFETCH_AFTER,
            (true, false) => REFRESH_AFTER,
        };
        self.start_fetch(interval, |times| &mut times.any);
    }

    /// Checks a signature, and fetches the keys if that fails. A provider may also reuse a key's id, or write none.
    ///
    /// # Errors
    /// As [`Self::check_signature`]. An unknown key is `unavailable` unless a fetch after this call has ruled it out.
    pub(super) async fn check_signature_online(self: &Arc<Self>, token: &Token<'_>) -> Result<(), Error> {
        let checked = self.check_signature(token);
        if checked.is_ok() || matches!(self.source, Source::File) {
            return checked;
        }
        let has_started = self.start_fetch(UNKNOWN_KEY_AFTER, |times| &mut times.for_unknown_key);
        let has_ended = tokio::time::timeout(WAIT_MAX, self.fetches.lock()).await.is_ok();
        let is_known = has_key_for(&self.current, token) || has_key_for(&self.previous, token);
        if is_known || has_started && has_ended || self.failure().is_some() {
            return self.check_signature(token);
        }
        let detail = format!("the token names a key of {} that this node has not fetched", self.name);
        Err(Error::new(Code::Unavailable, detail)
            .with(|problem| problem.retry_after_ms = 1_000)
            .hint("try again in a few seconds"))
    }

    /// Starts a fetch and returns true, unless one is running or the time that `last` selects is less than `interval` ago.
    fn start_fetch(self: &Arc<Self>, interval: Duration, last: fn(&mut FetchTimes) -> &mut Option<Instant>) -> bool {
        let Ok(mut times) = Arc::clone(&self.fetches).try_lock_owned() else {
            return false;
        };
        if last(&mut times).is_some_and(|last| last.elapsed() < interval) {
            return false;
        }
        *last(&mut times) = Some(Instant::now());
        let store = Arc::clone(self);
        tokio::spawn(async move {
            let failure = store.fetch().await.err();
            let previous = std::mem::replace(&mut *store.failure.lock(), failure.clone());
            if let Some(why) = failure.filter(|why| Some(why) != previous.as_ref()) {
                tracing::warn!(
                    issuer = store.name,
                    why,
                    "cannot fetch the issuer's keys; known keys stay valid"
                );
            }
            drop(times);
        });
        true
    }

    async fn fetch(&self) -> Result<(), String> {
        let describe = |error: api_https::Error| error.to_string();
        let (metadata, key_set) = match &self.source {
            Source::File => return Ok(()),
            Source::Discovery { https, issuer } => {
                let metadata = Metadata::discover(https, issuer).await.map_err(describe)?;
                let key_set = https.get(&metadata.jwks_uri).await;
                (metadata, key_set)
            }
            // The cluster's `jwks_uri` may be a public URL, which must not get the pod's token.
            Source::InCluster(api) => (
                Metadata::parse(&api.get(DISCOVERY_PATH).await.map_err(describe)?)?,
                api.get("/openid/v1/jwks").await,
            ),
        };
        let keys = IssuerKeys::parse(&metadata.issuer, &key_set.map_err(describe)?);
        let keys = Arc::new(keys.map_err(|why| format!("cannot use the key set: {why}"))?);
        let previous = self.current.swap(Some(Arc::clone(&keys)));
        if previous
            .as_ref()
            .is_none_or(|previous| previous.document != keys.document)
        {
            self.previous.store(previous);
            self.verified.clear();
            tracing::info!(issuer = keys.issuer, keys = keys.keys.len(), "issuer's keys changed");
        }
        let (file, document) = (self.file.clone(), keys.document.to_string());
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || store(&file, &document)).await {
            tracing::warn!(file = %self.file.display(), %error, "cannot store the issuer's keys");
        }
        Ok(())
    }
}

fn has_key_for(set: &ArcSwapOption<IssuerKeys>, token: &Token<'_>) -> bool {
    set.load().as_ref().is_some_and(|keys| token.names_one_of(&keys.keys))
}

/// Replaces a file atomically and durably, unless it already has this content.
fn store(file: &Path, content: &str) -> io::Result<()> {
    if fs::read(file).is_ok_and(|stored| stored == content.as_bytes()) {
        return Ok(());
    }
    let (folder, next) = (file.parent().unwrap_or(file), file.with_extension("next"));
    fs::create_dir_all(folder)?;
    api_input::file::replace(file, &next, content.as_bytes(), ReplaceOptions::SYNCED)
}
