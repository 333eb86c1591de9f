//! Attestation on the link: presents the local statement and checks the remote one.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use jsonwebtoken::DecodingKey;
use parking_lot::Mutex;
use proto::link::Envelope;
use raft::env::PeerIdentity;

use crate::certs::statement::Statement;
use crate::config::sections;

/// Maximum number of verified statements in the cache.
const VERIFIED_MAX: usize = 256;

const REMEDY: &str = "Sign one with `meshkit-node certs attest`, and name it in `attestation.statement_file`";

/// The attestation settings in force. Clones share them. The default presents and requires nothing.
#[derive(Clone, Default)]
pub struct Attestation(Arc<ArcSwap<Policy>>);

#[derive(Default)]
struct Policy {
    /// This side's signed statement; empty if it has none.
    own: Bytes,
    authorities: Vec<DecodingKey>,
    /// Statements with a good signature. Every message carries one, so each is verified only once.
    verified: Mutex<BTreeMap<Vec<u8>, Arc<Statement>>>,
}

impl Attestation {
    /// Reads the files that the configuration names, and applies them to open connections too.
    ///
    /// # Errors
    /// A file cannot be used. The earlier settings then stay in force.
    pub fn load(&self, config: &sections::Attestation) -> Result<(), String> {
        let mut policy = Policy::default();
        let unusable = |key: &str, file: &Path, why: String| format!("`attestation.{key}`: {}: {why}", file.display());
        if let Some(file) = &config.statement_file {
            policy.own = read_statement(file).map_err(|why| unusable("statement_file", file, why))?;
        }
        for file in &config.authority_files.0 {
            policy
                .authorities
                .extend(read_keys(file).map_err(|why| unusable("authority_files", file, why))?);
        }
        self.0.store(Arc::new(policy));
        Ok(())
    }

    /// Returns this side's statement, if it has one.
    pub fn statement(&self) -> Option<Statement> {
        Statement::read_unverified(&self.0.load().own)
    }

    /// Returns a warning if less than a fifth of the lifetime of this side's statement is left.
    pub fn expiry_warning(&self, now_s: u64) -> Option<String> {
        let own = self.statement()?;
        match own.exp.saturating_sub(now_s) {
            0 => Some(format!(
                "the attestation statement {}. {REMEDY}",
                describe_expired(&own)
            )),
            left if left < own.exp.saturating_sub(own.iat) / 5 => Some(format!(
                "the attestation statement expires within {} h. {REMEDY}",
                left.div_ceil(3_600)
            )),
            _ => None,
        }
    }

    /// Wraps a payload together with this side's statement.
    pub(crate) fn envelope(&self, payload: Bytes) -> Envelope {
        Envelope {
            payload,
            attestation: self.0.load().own.clone(),
        }
    }

    /// Checks the remote side's statement against its certificate, if any authority is configured.
    pub(crate) fn check(&self, identity: &PeerIdentity, signed: &[u8], now_s: u64) -> Result<(), String> {
        let policy = self.0.load();
        if policy.authorities.is_empty() {
            return Ok(());
        }
        let key = identity.key.map(|key| key.key.to_string());
        let why = match policy.verify(signed) {
            None if signed.is_empty() => "is missing",
            None => "is not signed by an authority in `attestation.authority_files`",
            Some(statement) if statement.sub != identity.uri => "is for another identity",
            Some(statement) if key.as_ref() != Some(&statement.key_sha256) => "is for another key",
            Some(statement) if statement.exp <= now_s => &describe_expired(&statement),
            Some(_) => return Ok(()),
        };
        Err(format!("the attestation statement of {} {why}. {REMEDY}", identity.uri))
    }

    /// Serves one call: checks the sender's statement, and passes any payload but the empty greeting to `handle`.
    pub(crate) async fn serve<F: Future<Output = Bytes>>(
        &self,
        sender: &PeerIdentity,
        request: Envelope,
        now_s: u64,
        handle: impl FnOnce(Bytes) -> F,
    ) -> Result<Envelope, String> {
        self.check(sender, &request.attestation, now_s)?;
        let payload = if request.payload.is_empty() {
            Bytes::new()
        } else {
            handle(request.payload).await
        };
        Ok(self.envelope(payload))
    }
}

impl Policy {
    fn verify(&self, signed: &[u8]) -> Option<Arc<Statement>> {
        if let Some(statement) = self.verified.lock().get(signed) {
            return Some(statement.clone());
        }
        let statement = Arc::new(Statement::verify(signed, &self.authorities)?);
        let mut verified = self.verified.lock();
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(signed.to_vec(), statement.clone());
        Some(statement)
    }
}

fn describe_expired(statement: &Statement) -> String {
    format!("has expired (valid until {})", api_input::validity::date(statement.exp))
}

fn read_statement(file: &Path) -> Result<Bytes, String> {
    let bytes = std::fs::read(file).map_err(|error| error.to_string())?;
    let text = api_input::text::decode(&bytes).map_err(|error| error.to_string())?;
    let signed = api_input::secret::token(&text).as_bytes();
    // The content is sent to other machines, so a key or token that was named by mistake must not pass.
    Statement::read_unverified(signed)
        .ok_or("not an attestation statement. Sign one with `meshkit-node certs attest`")?;
    Ok(Bytes::copy_from_slice(signed))
}

fn read_keys(file: &Path) -> Result<Vec<DecodingKey>, String> {
    let bytes = std::fs::read(file).map_err(|error| error.to_string())?;
    let keys = api_input::pem::public_keys(&bytes).map_err(|problem| problem.to_string())?;
    let decode = |pem: &str| {
        DecodingKey::from_ec_pem(pem.as_bytes()).map_err(|error| format!("not an ECDSA public key: {error}"))
    };
    keys.iter().map(|(_, pem)| decode(pem)).collect()
}
