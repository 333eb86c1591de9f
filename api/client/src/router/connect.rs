//! Starts a router from its cache file or from the mesh.

use std::{path::PathBuf, time::Duration};

use futures::future::BoxFuture;
use proto::v1::GetNamespaceRequest;

use super::{Router, unknown_namespace};
use crate::{Client, Error, Result, ShardMap, routing::Role, shards::Options};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Options of [`Router::connect`]. Await it to get the router.
#[must_use = "a router connects only when this is awaited"]
pub struct RouterBuilder {
    namespace: String,
    client: Option<Client>,
    cache: Option<PathBuf>,
    timeout: Duration,
}

impl Router {
    /// Connects to the mesh and loads the shard map of a namespace. It waits for a control plane that is not reachable yet.
    ///
    /// The credential needs `mesh.observe`, or `mesh.join` for the namespace's service.
    ///
    /// # Errors
    /// Awaiting fails at once if the namespace does not exist (`not_found`), or if the context or credential is refused.
    /// It fails with `deadline_exceeded` after [`RouterBuilder::timeout`].
    pub fn connect(namespace: impl Into<String>) -> RouterBuilder {
        RouterBuilder {
            namespace: namespace.into(),
            client: None,
            cache: None,
            timeout: CONNECT_TIMEOUT,
        }
    }
}

impl RouterBuilder {
    /// Uses this client. By default the router reads the context file and the `MESH_*` variables as `mesh` does.
    pub fn client(mut self, client: Client) -> Self {
        self.client = Some(client);
        self
    }

    /// Keeps the map in a file. If the file holds a whole map, the router starts from it without waiting for the mesh.
    /// A damaged file is logged and replaced.
    pub fn cache(mut self, path: impl Into<PathBuf>) -> Self {
        self.cache = Some(path.into());
        self
    }

    /// Limits the wait for the first map; 30 s by default.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    async fn start(self) -> Result<Router> {
        let namespace = self.namespace;
        // An empty name would watch every namespace.
        if namespace.is_empty() {
            return Err(Error::invalid(
                "cannot route keys: the namespace's name is empty",
                "see `mesh namespaces list`",
            ));
        }
        let client = match self.client {
            Some(client) => client,
            None => Client::of_default_context()?,
        };
        let client = client.with_role(Role::Router);
        let options = Options {
            namespace: Some(namespace.clone()),
            cache: self.cache,
        };
        let map = ShardMap::start(&client, options).await;
        if let Some(reason) = map.standing().cache_refused {
            tracing::warn!(namespace, reason, "shard map file ignored");
        }
        let mut outage = None;
        tokio::select! {
            biased;
            loaded = map.wait_complete(&namespace) => loaded.map(|()| Router::from_map(map.clone(), &namespace)),
            refusal = poll_until_refused(&client, &namespace, &mut outage) => Err(refusal),
            () = tokio::time::sleep(self.timeout) => Err(timeout_error(&map, &namespace, self.timeout, outage)),
        }
    }
}

impl IntoFuture for RouterBuilder {
    type Output = Result<Router>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.start())
    }
}

/// Polls the namespace until a non-retryable error occurs, and keeps the latest retryable one in `outage`. The watch
/// alone would wait forever for a namespace that does not exist.
async fn poll_until_refused(client: &Client, namespace: &str, outage: &mut Option<Error>) -> Error {
    loop {
        let request = GetNamespaceRequest { id: namespace.into() };
        match client.get_namespace(request).await {
            Ok(_) => *outage = None,
            Err(error) if error.retryable() => *outage = Some(error),
            Err(error) if error.code() == "not_found" => return unknown_namespace(namespace),
            Err(error) => return error,
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn timeout_error(map: &ShardMap, namespace: &str, limit: Duration, outage: Option<Error>) -> Error {
    let standing = map.standing();
    let failure = outage.map(|error| error.detail().to_owned()).or(standing.trouble);
    let reason = failure.as_deref().unwrap_or(match standing.confirmed {
        true => "the namespace is being created or deleted",
        false => "no node responded",
    });
    let detail = format!("cannot load the shard map of {namespace:?} within {limit:?}: {reason}");
    Error::deadline(
        detail,
        "check the mesh with `mesh status`, and the context with `mesh context show`",
    )
}
