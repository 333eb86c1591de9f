//! The token with which a new node joins. It is shown once, to the operator who invites the node.
//!
//! It is a JSON document in unpadded base64url, so that an operator can inspect it. It names what the new node may
//! trust: the mesh, the cluster, its members, and their CAs.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};

use super::critical;

/// Maximum token length.
pub const TOKEN_BYTES_MAX: usize = 16 * 1024;

/// Length of a secret, in bytes.
pub const SECRET_BYTES: usize = 32;

/// Content of a token. Fields may be added but never removed, because a node may join a cluster of another release.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// The mesh.
    pub mesh: String,
    /// The cluster.
    pub cluster: String,
    /// The id of the invited node.
    pub node: u64,
    /// True if the cluster has made the node read-only.
    #[serde(default)]
    pub read_only: bool,
    /// The addresses of the cluster's members, except the read-only ones.
    pub members: Vec<Contact>,
    /// SHA-256 of each authority's certificate, in hexadecimal digits.
    pub authorities: Vec<String>,
    /// The secret that authenticates the new node, in hexadecimal digits.
    pub secret: String,
    /// The expiry by the issuing leader's wall clock, in ms since 1970. The cluster enforces it in mesh time.
    pub expires_ms: u64,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    /// Its id.
    pub node: u64,
    /// `host:port` of its node-to-node port.
    pub raft: String,
}

impl std::fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "JoinToken(node {} of cluster {} of mesh {})",
            self.node, self.cluster, self.mesh
        )
    }
}

impl JoinToken {
    /// Encodes the token.
    ///
    /// # Errors
    /// JSON serialisation failed, which cannot happen with these fields.
    pub fn encode(&self) -> Result<String, serde_json::Error> {
        Ok(BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(self)?))
    }

    /// Reads a token.
    ///
    /// # Errors
    /// A description of the problem that does not reveal the token.
    pub fn decode(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.is_empty() || text.len() > TOKEN_BYTES_MAX {
            return Err(format!("a token of {} bytes", text.len()));
        }
        let json = BASE64_URL_SAFE_NO_PAD
            .decode(text)
            .map_err(|_| "is not base64url: was all of it copied?".to_owned())?;
        critical::read(&json).map_err(|error| match error {
            critical::Error::Form(error) => {
                format!("is not a valid join token (column {})", error.column())
            }
            error @ critical::Error::Unknown(_) => {
                format!("{error}: install the release that the cluster's nodes run")
            }
        })
    }

    /// Decodes the secret.
    ///
    /// # Errors
    /// It is not [`SECRET_BYTES`] bytes in hexadecimal digits.
    pub fn secret_bytes(&self) -> Result<Vec<u8>, String> {
        let wrong = || "its secret is malformed".to_owned();
        if self.secret.len() != 2 * SECRET_BYTES || !self.secret.is_ascii() {
            return Err(wrong());
        }
        let pairs = (0..SECRET_BYTES).map(|at| u8::from_str_radix(&self.secret[2 * at..2 * at + 2], 16));
        pairs.collect::<Result<_, _>>().map_err(|_| wrong())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> JoinToken {
        JoinToken {
            mesh: "m1".into(),
            cluster: "c1".into(),
            node: 4,
            read_only: false,
            members: vec![Contact {
                node: 1,
                raft: "h:1".into(),
            }],
            authorities: vec!["ab".repeat(32)],
            secret: "07".repeat(32),
            expires_ms: 9,
        }
    }

    #[test]
    fn join_token_round_trips() {
        let text = token().encode().unwrap();
        assert_eq!(JoinToken::decode(&format!(" {text}\n")).unwrap(), token());
        assert_eq!(token().secret_bytes(), Ok(vec![7; 32]));
        assert!(
            !format!("{:?}", token()).contains("0707"),
            "Debug output must omit the secret"
        );
    }

    #[test]
    fn token_of_later_release_is_read_unless_it_has_critical_members() {
        let with = |more: &str| {
            let json = serde_json::to_string(&token()).unwrap();
            let json = json
                .replacen('{', &format!("{{{more},"), 1)
                .replace("\"raft\"", "\"rack\":7,\"raft\"");
            JoinToken::decode(&BASE64_URL_SAFE_NO_PAD.encode(json))
        };
        assert_eq!(with(r#""region":"eu""#).unwrap(), token());
        let refused = with(r#""learner":true,"crit":["learner"]"#).unwrap_err();
        assert!(
            refused.contains("`learner`") && refused.contains("install the release"),
            "{refused}"
        );
    }

    #[test]
    fn malformed_token_is_rejected_without_revealing_it() {
        let text = token().encode().unwrap();
        for bad in [
            "",
            "no token",
            &text[..text.len() - 3],
            "e30",
            &"A".repeat(TOKEN_BYTES_MAX + 1),
        ] {
            let why = JoinToken::decode(bad).unwrap_err();
            assert!(!why.contains("0707"), "{why}");
        }
        for secret in ["", "07", &"zz".repeat(32), &"é".repeat(32)] {
            let bad = JoinToken {
                secret: secret.to_owned(),
                ..token()
            };
            assert!(bad.secret_bytes().is_err(), "{secret}");
        }
    }
}
