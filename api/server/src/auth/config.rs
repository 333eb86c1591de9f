//! Authentication configuration, with key files already read.

use super::Binding;

/// The accepted kinds of credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuthConfig {
    /// Token settings; `None` if tokens are not accepted.
    pub jwt: Option<JwtConfig>,
    /// Bindings of certificate names to subjects and scopes.
    pub bindings: Vec<Binding>,
    /// If true, plaintext connections from this machine are admins without a credential. For development.
    pub loopback_admin: bool,
    /// Maximum token length, in bytes.
    pub token_bytes_max: usize,
}

/// The token issuer and its keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JwtConfig {
    /// The required `iss` claim.
    pub issuer: String,
    /// Public key files as (name for error messages, PEM contents). Each holds one or more Ed25519, P-256 or RSA keys.
    pub pem_keys: Vec<(String, Vec<u8>)>,
    /// A JWKS file as (name for error messages, contents).
    pub jwks: Option<(String, Vec<u8>)>,
    /// Allowed skew of the issuer's clock, in seconds.
    pub leeway_s: u64,
}

/// An invalid authentication configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAuth {
    /// A key file is invalid.
    #[error("{file}: {why}")]
    Key {
        /// The file.
        file: String,
        /// A description of the problem.
        why: String,
    },
    /// Tokens are enabled, but the issuer or the keys are missing.
    #[error("tokens need an issuer and at least one public key")]
    NoKeys,
    /// A binding is invalid.
    #[error(transparent)]
    Binding(#[from] super::InvalidBinding),
}
