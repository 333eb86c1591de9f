//! `meshkit-node join`: a node that an operator invited becomes a member.
//!
//! The token names the mesh, cluster, members and CAs to trust. The node checks it against its configuration and files
//! before it changes anything or connects. It then starts as usual and sends join requests. Once it is a member, it no
//! longer needs the token, and `--config` alone starts it.

mod progress;

use std::path::Path;
use std::time::Duration;

use api_server::join_token::{JoinToken, TOKEN_BYTES_MAX};
use raft::{Endpoint, Handle, JoinError, JoinRequest};
use statemachine::NodeId;
use tokio::time::Instant;

use crate::commands::printing::println;
use crate::config::Config;
use crate::exit::{Exit, Failure};

/// Timeout for joining. The command can be repeated afterwards.
const JOIN_TIMEOUT: Duration = Duration::from_secs(120);

/// A join token that has passed the node's local checks.
#[derive(Debug)]
pub struct CheckedJoinToken {
    node: NodeId,
    authorities: Vec<String>,
    request: JoinRequest,
}

impl CheckedJoinToken {
    /// Reads a token and checks that it is meant for the node of `config`.
    ///
    /// # Errors
    /// Exit 2 if the file holds no token, or the token is for another node, cluster or mesh.
    pub fn read(config: &Config, file: &Path) -> Result<Self, Failure> {
        let invalid = |why: String| Failure::new(Exit::Config, format!("{}: {why}", file.display()));
        let size = std::fs::metadata(file)
            .map_err(|error| invalid(error.to_string()))?
            .len();
        // UTF-16 takes two bytes for each character.
        if size > 2 * TOKEN_BYTES_MAX as u64 {
            return Err(invalid(format!("is {size} bytes long, too long for a join token")));
        }
        let bytes = std::fs::read(file).map_err(|error| invalid(error.to_string()))?;
        let text = api_input::text::decode(&bytes).map_err(|error| invalid(error.to_string()))?;
        let token = JoinToken::decode(api_input::secret::token(&text))
            .map_err(|why| invalid(format!("join_token_invalid: {why}")))?;
        let secret = token
            .secret_bytes()
            .map_err(|why| invalid(format!("join_token_invalid: {why}")))?;
        for (field, in_token, own) in [
            ("mesh", &token.mesh, &config.mesh.id),
            ("cluster", &token.cluster, &config.mesh.cluster),
            ("node", &token.node.to_string(), &config.node.id.to_string()),
        ] {
            if in_token != own {
                return Err(invalid(format!(
                    "the token is for {field} {in_token}, but the configuration says {field} {own}"
                )));
            }
        }
        if config.node.read_only && !token.read_only {
            return Err(invalid(format!(
                "cannot join as a read-only node: the token is for a node that may vote. Get another with \
                 `mesh members invite {} --read-only`, or unset `node.read_only`",
                token.node
            )));
        }
        let own = config.own_addresses().map_err(|why| Failure::new(Exit::Config, why))?;
        let members = token
            .members
            .into_iter()
            .map(|member| (NodeId(member.node), member.raft));
        Ok(Self {
            node: NodeId(token.node),
            authorities: token.authorities,
            request: JoinRequest {
                secret,
                members: members.collect(),
                own: Endpoint {
                    raft: own.raft,
                    api: own.api,
                },
            },
        })
    }

    /// Checks that this node trusts only CAs that the token names. The holder of another CA's key could impersonate a
    /// member.
    ///
    /// # Errors
    /// Exit 2, naming the authority.
    pub fn check_authorities(&self, own: &[String]) -> Result<(), Failure> {
        match own.iter().find(|fingerprint| !self.authorities.contains(fingerprint)) {
            None => Ok(()),
            Some(foreign) => Err(Failure::new(
                Exit::Config,
                format!(
                    "`tls.ca_file` holds an authority with the SHA-256 fingerprint {foreign}, which is not one that \
                     the cluster trusts. Use the cluster's own bundle. If its authority is being rotated, invite the \
                     node again after the cluster trusts the new one"
                ),
            )),
        }
    }

    /// Returns the only nodes to talk to before this node has a membership.
    pub fn pinned(&self) -> Vec<NodeId> {
        self.request.members.iter().map(|(node, _)| *node).collect()
    }
}

/// Joins the cluster and prints the catch-up progress. Resolves only if joining fails.
pub(crate) async fn run_until_failure(token: Option<CheckedJoinToken>, handle: &Handle) -> Failure {
    let Some(token) = token else {
        return std::future::pending().await;
    };
    match token.request_join(handle).await {
        Ok(()) => {
            progress::show(token.node, handle).await;
            std::future::pending().await
        }
        Err(failure) => failure,
    }
}

impl CheckedJoinToken {
    async fn request_join(&self, handle: &Handle) -> Result<(), Failure> {
        let members = handle.status().members;
        if members.iter().any(|member| member.node == self.node) {
            println!("node {} is a member already", self.node);
            return Ok(());
        }
        let members = self.request.members.iter();
        let members: Vec<String> = members.map(|(node, raft)| format!("node {node} at {raft}")).collect();
        println!(
            "node {} is sending a join request to: {}",
            self.node,
            members.join(", ")
        );
        match handle.join(&self.request, Instant::now() + JOIN_TIMEOUT).await {
            Ok(()) => {
                println!("node {} has joined and is receiving the log", self.node);
                Ok(())
            }
            Err(JoinError::Fatal(fatal)) => Err(fatal.into()),
            Err(error @ (JoinError::Refused { .. } | JoinError::ConnectionRefused { .. })) => {
                Err(Failure::new(Exit::Config, format!("cannot join the cluster: {error}")))
            }
            Err(error @ JoinError::TimedOut { .. }) => Err(Failure::new(
                Exit::Failed,
                format!("{error}. Run the same command again to retry"),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use api_server::join_token::Contact;

    use super::*;

    fn token() -> JoinToken {
        JoinToken {
            mesh: "mesh-1".into(),
            cluster: "main".into(),
            node: 4,
            read_only: false,
            members: vec![Contact {
                node: 1,
                raft: "127.0.0.1:1".into(),
            }],
            authorities: vec!["aa".repeat(32)],
            secret: "07".repeat(32),
            expires_ms: 0,
        }
    }

    fn read(token: &str) -> Result<CheckedJoinToken, Failure> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        std::fs::write(&file, token).unwrap();
        let mut config = Config::default();
        config.node.id = 4;
        config.raft.advertise = Some("127.0.0.1:7504".to_owned());
        config.api.advertise = Some("127.0.0.1:7404".to_owned());
        CheckedJoinToken::read(&config, &file)
    }

    #[test]
    fn a_token_is_for_one_node_of_one_cluster() {
        let joining = read(&token().encode().unwrap()).unwrap();
        assert_eq!(joining.pinned(), [NodeId(1)]);
        let others = [
            JoinToken { node: 5, ..token() },
            JoinToken {
                mesh: "other".into(),
                ..token()
            },
            JoinToken {
                cluster: "other".into(),
                ..token()
            },
            JoinToken {
                secret: "07".into(),
                ..token()
            },
        ];
        for other in others {
            let failure = read(&other.encode().unwrap()).unwrap_err();
            assert_eq!(failure.exit, Exit::Config, "{failure}");
            assert!(!failure.message.contains("0707"), "{failure}");
        }
        assert_eq!(read("what is this").unwrap_err().exit, Exit::Config);
    }

    #[test]
    fn authority_missing_from_token_is_rejected() {
        let joining = read(&token().encode().unwrap()).unwrap();
        joining.check_authorities(&["aa".repeat(32)]).unwrap();
        let failure = joining
            .check_authorities(&["aa".repeat(32), "bb".repeat(32)])
            .unwrap_err();
        assert!(failure.message.contains(&"bb".repeat(32)), "{failure}");
    }
}
