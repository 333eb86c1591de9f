//! Scopes that are limited to one service or one namespace, such as `mesh.operate:service/orders`.

use std::fmt;

use proto::methods::Scope;
use statemachine::{NamespaceId, ServiceId};

/// The service or namespace to which a scope is limited.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// A service's namespaces, and the peers that joined it.
    Service(ServiceId),
    /// One namespace, without peers.
    Namespace(NamespaceId),
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(id) => write!(f, "service/{id}"),
            Self::Namespace(id) => write!(f, "namespace/{id}"),
        }
    }
}

/// A scope that applies only to the records of one service or namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LimitedScope {
    /// The service or namespace.
    pub limit: Limit,
    /// `mesh.read`, `mesh.observe` or `mesh.operate`.
    pub scope: Scope,
}

impl LimitedScope {
    /// Parses a word such as `mesh.read:namespace/carts`.
    ///
    /// # Errors
    /// The reason why the word is not a limited scope, and its correct form.
    pub fn parse(word: &str) -> Result<Self, String> {
        let shown: String = word.chars().take(120).flat_map(char::escape_debug).collect();
        let refuse = |why: &str| format!("`{shown}` is not a scope: {why}");
        let (name, limit) = word.split_once(':').unwrap_or((word, ""));
        let scope = match Scope::parse(name) {
            Some(scope @ (Scope::Read | Scope::Observe | Scope::Operate)) => scope,
            Some(Scope::Admin | Scope::Peer | Scope::Join) => {
                return Err(refuse("only mesh.read, mesh.observe and mesh.operate can be limited"));
            }
            None => {
                return Err(refuse(
                    "use mesh.read, mesh.observe, mesh.operate, mesh.admin, mesh.backup, mesh.join or mesh.peer",
                ));
            }
        };
        let limit = match limit.split_once('/') {
            Some(("service", id)) => ServiceId::new(id).map(Limit::Service),
            Some(("namespace", id)) => NamespaceId::new(id).map(Limit::Namespace),
            Some(_) | None => {
                return Err(refuse(&format!("write {scope}:service/NAME or {scope}:namespace/NAME")));
            }
        };
        let limit = limit.map_err(|error| refuse(&error.to_string()))?;
        Ok(Self { limit, scope })
    }
}

impl fmt::Display for LimitedScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.scope, self.limit)
    }
}
