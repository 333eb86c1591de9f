//! The names in certificates: SPIFFE ids.
//!
//! The form is the SPIFFE standard's (<https://spiffe.io/docs/latest/spiffe-about/spiffe-concepts/>):
//! the mesh is the trust domain, and a certificate carries exactly one such URI.

use std::fmt;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use crate::config::check::is_id;

/// The identity that a certificate proves within a mesh.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Identity {
    /// `spiffe://<mesh>/cluster/<cluster>/node/<node>`
    Node {
        /// The mesh.
        mesh: String,
        /// The cluster.
        cluster: String,
        /// The node's number.
        node: u64,
    },
    /// `spiffe://<mesh>/client/<name>`
    Client {
        /// The mesh.
        mesh: String,
        /// The client's name.
        name: String,
    },
    /// `spiffe://<mesh>/peer/<id>`
    Peer {
        /// The mesh.
        mesh: String,
        /// The peer's id.
        id: String,
    },
    /// `spiffe://<mesh>/service/<name>`
    Service {
        /// The mesh.
        mesh: String,
        /// The service's name.
        name: String,
    },
    /// `spiffe://<mesh>/witness`
    Witness {
        /// The mesh.
        mesh: String,
    },
    /// `spiffe://<mesh>/renewer`: `certs renew-all`, which may only list and renew the hosts' certificates.
    Renewer {
        /// The mesh.
        mesh: String,
    },
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node { mesh, cluster, node } => write!(f, "spiffe://{mesh}/cluster/{cluster}/node/{node}"),
            Self::Client { mesh, name } => write!(f, "spiffe://{mesh}/client/{name}"),
            Self::Peer { mesh, id } => write!(f, "spiffe://{mesh}/peer/{id}"),
            Self::Service { mesh, name } => write!(f, "spiffe://{mesh}/service/{name}"),
            Self::Witness { mesh } => write!(f, "spiffe://{mesh}/witness"),
            Self::Renewer { mesh } => write!(f, "spiffe://{mesh}/renewer"),
        }
    }
}

impl Identity {
    /// Returns the mesh that the identity belongs to.
    pub fn mesh(&self) -> &str {
        match self {
            Self::Node { mesh, .. }
            | Self::Client { mesh, .. }
            | Self::Peer { mesh, .. }
            | Self::Service { mesh, .. }
            | Self::Witness { mesh }
            | Self::Renewer { mesh } => mesh,
        }
    }

    /// Returns a short name for a node or the witness, such as `east/2`. Any other identity is spelt out.
    pub fn host_name(&self) -> String {
        match self {
            Self::Node { cluster, node, .. } => format!("{cluster}/{node}"),
            Self::Witness { .. } => "witness".to_owned(),
            Self::Client { .. } | Self::Peer { .. } | Self::Service { .. } | Self::Renewer { .. } => self.to_string(),
        }
    }

    /// Parses a SPIFFE id of one of these forms. Returns `None` for anything else.
    pub fn parse(uri: &str) -> Option<Self> {
        let mut parts = uri.strip_prefix("spiffe://")?.split('/');
        let mesh = parts.next().filter(|mesh| is_id(mesh))?.to_owned();
        let identity = match (parts.next()?, parts.next(), parts.next(), parts.next()) {
            ("cluster", Some(cluster), Some("node"), Some(node)) if is_id(cluster) => {
                let number = node.parse::<u64>().ok().filter(|&number| number > 0)?;
                // Accept only the canonical spelling: no sign and no leading zero.
                if number.to_string() != node {
                    return None;
                }
                Self::Node {
                    mesh,
                    cluster: cluster.to_owned(),
                    node: number,
                }
            }
            ("client", Some(name), None, None) if is_id(name) => Self::Client {
                mesh,
                name: name.to_owned(),
            },
            ("service", Some(name), None, None) if is_id(name) => Self::Service {
                mesh,
                name: name.to_owned(),
            },
            ("witness", None, None, None) => Self::Witness { mesh },
            ("renewer", None, None, None) => Self::Renewer { mesh },
            ("peer", Some(id), None, None) if is_id(id) => Self::Peer {
                mesh,
                id: id.to_owned(),
            },
            _ => return None,
        };
        parts.next().is_none().then_some(identity)
    }
}

/// Returns the SPIFFE id of a certificate (DER).
///
/// # Errors
/// The data is not a certificate, or it does not have exactly one URI. An ambiguous identity is rejected.
pub fn spiffe_id(der: &[u8]) -> Result<String, String> {
    let (rest, certificate) = X509Certificate::from_der(der).map_err(|error| format!("not a certificate: {error}"))?;
    if !rest.is_empty() {
        return Err("trailing bytes after the certificate".to_owned());
    }
    spiffe_id_of_parsed(&certificate)
}

/// Returns the SPIFFE id of a parsed certificate, as [`spiffe_id`] does.
pub(crate) fn spiffe_id_of_parsed(certificate: &X509Certificate<'_>) -> Result<String, String> {
    let names = certificate
        .subject_alternative_name()
        .map_err(|error| format!("unreadable subject alternative names: {error}"))?
        .ok_or("the certificate has no subject alternative names")?;
    let mut uris = names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    });
    match (uris.next(), uris.next()) {
        (Some(uri), None) if uri.starts_with("spiffe://") => Ok(uri.to_owned()),
        (Some(uri), None) => Err(format!("{uri:?} is not a SPIFFE id")),
        (None, _) => Err("the certificate carries no SPIFFE id".to_owned()),
        (Some(_), Some(_)) => Err("the certificate carries more than one URI".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_round_trip() {
        for identity in [
            Identity::Witness { mesh: "m".into() },
            Identity::Renewer { mesh: "m".into() },
            Identity::Node {
                mesh: "m".into(),
                cluster: "eu-1".into(),
                node: 7,
            },
            Identity::Client {
                mesh: "m".into(),
                name: "ops".into(),
            },
            Identity::Peer {
                mesh: "m".into(),
                id: "p.1".into(),
            },
        ] {
            assert_eq!(Identity::parse(&identity.to_string()), Some(identity));
        }
    }

    #[test]
    fn malformed_spiffe_ids_are_rejected() {
        for uri in [
            "",
            "spiffe://",
            "spiffe://m",
            "spiffe://m/node/1",
            "spiffe://m/witness/",
            "spiffe://m/witness/1",
            "https://m/client/a",
            "spiffe://m/client/",
            "spiffe://m/client/a/b",
            "spiffe://m/cluster/c/node/0",
            "spiffe://m/cluster/c/node/01",
            "spiffe://m/cluster/c/node/+1",
            "spiffe://m/cluster/c/node/1/x",
            "spiffe://M/client/a",
            "spiffe://m/cluster//node/1",
            "spiffe://m/peer/a?b",
            "spiffe://m//client/a",
        ] {
            assert_eq!(Identity::parse(uri), None, "{uri}");
        }
    }
}
