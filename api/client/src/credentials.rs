//! Keeps a client's credentials current: reads their files again, and warns before they expire.
//!
//! Calls and open streams drive the checks, so a client needs no task for them.

mod expiry;
mod files;
mod source;
mod token;

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) use files::TlsFiles;
pub use source::TokenSource;
pub(crate) use token::{Header, Token, bearer};

use crate::{Error, routing::Directory};

/// Minimum interval between routine checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which a warning that still holds is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3_600);

/// The credentials of a context, shared by all clients that derive from one builder.
pub(crate) struct Credentials {
    tls: Option<Mutex<TlsFiles>>,
    token: Option<Mutex<Token>>,
    source: Option<Arc<dyn TokenSource>>,
    /// The latest token of `source`.
    sourced: Mutex<Option<Header>>,
    /// The checksum of its file covers the CA bundle.
    directory: Arc<Directory>,
    /// The time of the last routine check.
    checked_at: Mutex<Instant>,
    /// The latest warning on each topic.
    warnings: Mutex<BTreeMap<&'static str, Warning>>,
}

struct Warning {
    /// Identifies the fault. The text may change while the fault stays the same.
    fault: String,
    at: Instant,
    /// The text, until [`Credentials::take_warnings`] returns it.
    text: Option<String>,
}

impl Credentials {
    pub(crate) fn new(
        tls: Option<TlsFiles>,
        token: Option<Token>,
        source: Option<Arc<dyn TokenSource>>,
        directory: Arc<Directory>,
    ) -> Self {
        let credentials = Self {
            tls: tls.map(Mutex::new),
            token: token.map(Mutex::new),
            source,
            sourced: Mutex::default(),
            directory,
            checked_at: Mutex::new(Instant::now()),
            warnings: Mutex::default(),
        };
        credentials.check_expiry();
        credentials
    }

    /// Returns the value of the `authorization` header.
    pub(crate) fn authorization(&self) -> Option<Header> {
        match &self.token {
            Some(token) => Some(token.lock().header().clone()),
            None => self.sourced.lock().clone(),
        }
    }

    /// Takes the current token of the source, if there is one.
    pub(crate) async fn poll_source(&self) -> Result<(), Error> {
        if let Some(source) = &self.source {
            let header = bearer(&source.token().await?)?;
            *self.sourced.lock() = Some(header);
        }
        Ok(())
    }

    /// Reads the files and checks the expiry times, if that is due.
    pub(crate) fn check(&self) {
        {
            // In a large mesh, the checks of all peers would cost half as much as their heartbeats.
            let interval = CHECK_INTERVAL + self.directory.table().nodes.background_spread();
            let mut checked_at = self.checked_at.lock();
            if checked_at.elapsed() < interval {
                return;
            }
            *checked_at = Instant::now();
        }
        self.reload_tls();
        self.reload_token();
        self.check_expiry();
    }

    /// Reads the CA, the certificate and the key again. New connections use them.
    pub(crate) fn reload_tls(&self) {
        let Some(tls) = &self.tls else { return };
        let mut tls = tls.lock();
        self.warn_if_unusable("ca file", tls.reload_ca(|ca| self.directory.set_ca(ca)));
        self.warn_if_unusable("certificate files", tls.reload_identity());
    }

    fn reload_token(&self) {
        if let Some(token) = &self.token {
            self.warn_if_unusable("token file", token.lock().reload());
        }
    }

    /// Records that a node accepted this token.
    pub(crate) fn on_accepted(&self, sent: &Header) {
        if let Some(token) = &self.token {
            token.lock().on_accepted(sent);
        }
    }

    /// Records that a node refused this token. Returns true if there is another one to try.
    pub(crate) fn replace_refused(&self, sent: &Header) -> bool {
        let Some(token) = &self.token else { return false };
        self.reload_token();
        let mut token = token.lock();
        self.warn_if_unusable("refused token", token.on_refused(sent));
        token.header() != sent
    }

    /// Reads the files again. Returns true if open connections may have been made with an earlier client certificate.
    pub(crate) fn has_new_certificate(&self) -> bool {
        self.reload_tls();
        self.tls.as_ref().is_some_and(|tls| tls.lock().has_new_identity)
    }

    /// Reads the files again. Returns true if open streams may have begun with an earlier token or certificate.
    pub(crate) fn has_new_credential(&self) -> bool {
        self.reload_token();
        let has_new_token = self.token.as_ref().is_some_and(|token| token.lock().has_changed);
        self.has_new_certificate() || has_new_token || self.source.is_some()
    }

    /// Returns the warnings that were raised since the last call.
    pub(crate) fn take_warnings(&self) -> Vec<String> {
        let mut warnings = self.warnings.lock();
        warnings
            .values_mut()
            .filter_map(|warning| warning.text.take())
            .collect()
    }

    fn check_expiry(&self) {
        let token = self.token.as_ref().and_then(|token| token.lock().expiry());
        let tls = self.tls.iter().flat_map(|tls| tls.lock().expiries());
        for expiry in tls.chain(token) {
            if let Some((fault, text)) = expiry.warning() {
                self.warn(expiry.credential, fault, text);
            }
        }
    }

    fn warn_if_unusable(&self, topic: &'static str, result: Result<(), Error>) {
        if let Err(error) = result {
            let text = format!("{}; the last good one stays in use", error.detail());
            self.warn(topic, text.clone(), text);
        }
    }

    fn warn(&self, topic: &'static str, fault: String, text: String) {
        let mut warnings = self.warnings.lock();
        let is_repeated = |last: &Warning| last.fault == fault && last.at.elapsed() < REPEAT_INTERVAL;
        if !warnings.get(topic).is_some_and(is_repeated) {
            tracing::warn!(detail = text, "a credential needs attention");
            let (at, text) = (Instant::now(), Some(text));
            warnings.insert(topic, Warning { fault, at, text });
        }
    }
}

/// Returns true for a pipe or a device, which cannot be read a second time.
fn is_read_once(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| !metadata.is_file())
}
