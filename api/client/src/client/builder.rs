//! Builds a client from a context, or from endpoints and a connector.

use std::{path::PathBuf, sync::Arc, time::Duration};

use parking_lot::Mutex;
use secrecy::{ExposeSecret as _, SecretString};
use tonic::metadata::MetadataValue;

use super::{Client, Shared, Token, bearer};
use crate::{
    Connect, Consistency, Context, Endpoint, Entropy, Error, Result, SystemEntropy, TlsConnect, Transport,
    context::Credential,
    pool::Pool,
    routing::{Directory, RoutingFile},
    tls::Pem,
};

/// Builds a [`Client`] with options that a [`Context`] does not have.
pub struct Builder {
    endpoints: Vec<Endpoint>,
    connector: Arc<dyn Connect>,
    transport: Transport,
    credential: Credential,
    timeout: Duration,
    connect_timeout: Duration,
    attempt_timeout: Duration,
    consistency: Consistency,
    entropy: Arc<dyn Entropy>,
    user_agent: String,
    traceparent: Option<String>,
    routing_file: Option<RoutingFile>,
    warnings: Vec<String>,
}

impl Client {
    /// Returns a builder with these endpoints and a custom connector.
    pub fn builder(endpoints: Vec<Endpoint>, connector: Arc<dyn Connect>) -> Builder {
        Builder {
            endpoints,
            connector,
            transport: Transport::Auto,
            credential: Credential::None,
            timeout: Self::TIMEOUT,
            connect_timeout: Duration::from_secs(2),
            attempt_timeout: Duration::from_secs(4),
            consistency: Consistency::Default,
            entropy: Arc::new(SystemEntropy),
            user_agent: concat!("meshkit-sdk/", env!("CARGO_PKG_VERSION")).to_owned(),
            traceparent: None,
            routing_file: None,
            warnings: Vec::new(),
        }
    }
}

impl Builder {
    /// Returns a builder with the endpoints, TLS settings, credential and limits of `context`.
    ///
    /// # Errors
    /// `invalid_argument` if the context names no endpoint, or its files cannot be read or used.
    pub fn from_context(context: &Context) -> Result<Self> {
        let endpoints = context.require_endpoints()?;
        let ca = context.read_ca()?;
        if ca.is_none() && endpoints.iter().any(Endpoint::is_tls) {
            return Err(Error::invalid(
                "the context names no `ca`, so no server can be verified",
                "set `ca` in the context, MESH_CA or --ca to the mesh's CA certificate (PEM)",
            ));
        }
        let routing_file = RoutingFile::for_context(context, ca.as_deref().unwrap_or_default());
        let identity = context.read_identity()?;
        let (cert, key) = match context.credential() {
            Credential::Certificate { cert, key } => (Some(cert.as_path()), Some(key.as_path())),
            Credential::None | Credential::Token(_) | Credential::TokenFile(_) => (None, None),
        };
        let identity = identity.as_ref().map(|(cert_pem, key_pem)| {
            let key_pem = key_pem.expose_secret().as_bytes();
            (
                Pem::new("cert", cert_pem).with_path(cert),
                Pem::new("key", key_pem).with_path(key),
            )
        });
        let ca = ca
            .as_deref()
            .map(|pem| Pem::new("ca", pem).with_path(context.ca().value.as_deref()));
        let connector = TlsConnect::from_files(ca, identity)?;
        let mut builder = Client::builder(endpoints, Arc::new(connector));
        builder.credential = context.credential().clone();
        builder.timeout = context.timeout();
        builder.transport = context.transport().value;
        builder.routing_file = routing_file;
        builder
            .warnings
            .extend(key.and_then(api_input::secret::permission_warning));
        builder.warnings.extend(ca.and_then(Pem::validity_warning));
        Ok(builder)
    }

    /// Sets the protocol. The default is the best one that both sides support.
    ///
    /// With [`Transport::Auto`], the first connection to a node races HTTP/3 against HTTP/2. Blocked UDP costs 240 ms
    /// once. The client then uses HTTP/2 for three minutes before it retries HTTP/3 in the background.
    #[must_use]
    pub fn transport(mut self, transport: Transport) -> Self {
        self.transport = transport;
        self
    }

    /// Sends `token` as the bearer token of every call.
    #[must_use]
    pub fn token(mut self, token: SecretString) -> Self {
        self.credential = Credential::Token(token);
        self
    }

    /// Sets the default timeout of a call; 10 s by default.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the timeout of one connection attempt; 2 s by default.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets the time after which an unanswered request is retried on another node; 4 s by default.
    #[must_use]
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = timeout;
        self
    }

    /// Sets the default read consistency. Without it, the server's default applies: linearizable.
    #[must_use]
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }

    /// Sets the source of randomness and wall time; the operating system by default.
    #[must_use]
    pub fn entropy(mut self, entropy: Arc<dyn Entropy>) -> Self {
        self.entropy = entropy;
        self
    }

    /// Sets the program's name and version, for the server's logs.
    #[must_use]
    pub fn user_agent(mut self, user_agent: &str) -> Self {
        user_agent.clone_into(&mut self.user_agent);
        self
    }

    /// Sends `traceparent` (W3C Trace Context) with every call, so that the nodes' work becomes part of the caller's trace.
    #[must_use]
    pub fn traceparent(mut self, traceparent: &str) -> Self {
        self.traceparent = Some(traceparent.to_owned());
        self
    }

    /// Sets the file that keeps the endpoints of all clusters across restarts; `None` keeps them in memory only.
    ///
    /// The default is `<context file>.routing`. It is written once the mesh sends a routing table.
    #[must_use]
    pub fn routing_file(mut self, path: Option<PathBuf>) -> Self {
        self.routing_file = path.map(RoutingFile::at);
        self
    }

    /// Builds the client. It connects on first use.
    ///
    /// # Errors
    /// `invalid_argument` if there is no endpoint, or the token cannot be read or sent.
    pub fn build(self) -> Result<Client> {
        if self.endpoints.is_empty() {
            return Err(crate::context::no_endpoints());
        }
        let credential = match self.credential {
            Credential::None | Credential::Certificate { .. } => Token::None,
            Credential::Token(token) => Token::Fixed(bearer(&token)?),
            Credential::TokenFile(path) => {
                let last = Arc::new(Mutex::new(bearer(&crate::context::read_token(&path)?)?));
                Token::File { path, last }
            }
        };
        let user_agent = MetadataValue::try_from(self.user_agent.as_str())
            .map_err(|_| Error::invalid("the user agent is not ASCII", ""))?;
        let traceparent = self.traceparent.as_deref().map(MetadataValue::try_from).transpose();
        let traceparent = traceparent.map_err(|_| Error::invalid("the traceparent is not ASCII", ""))?;
        Ok(Client {
            shared: Arc::new(Shared {
                directory: Arc::new(Directory::new(self.endpoints.clone(), self.routing_file)),
                endpoints: self.endpoints,
                certificate_validity: self.connector.certificate_validity(),
                warnings: self.warnings,
                pool: Arc::new(Pool::new(self.connector, self.transport)),
                transport: self.transport,
                credential,
                timeout: self.timeout,
                connect_timeout: self.connect_timeout,
                attempt_timeout: self.attempt_timeout,
                consistency: self.consistency,
                entropy: self.entropy,
                user_agent,
                traceparent,
                pinned: None,
                recent: Arc::default(),
                staleness: Arc::default(),
            }),
        })
    }
}
