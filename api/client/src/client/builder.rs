//! Builds a client from a context, or from endpoints and a connector.

use std::{path::PathBuf, sync::Arc, time::Duration};

use secrecy::SecretString;
use tonic::metadata::MetadataValue;

use super::{Client, Shared};
use crate::{
    Connect, Consistency, Context, Endpoint, Entropy, Error, Result, SystemEntropy, TlsConnect, Transport,
    context::Credential,
    credentials::{Credentials, TlsFiles, Token, TokenSource},
    pool::Pool,
    routing::{Directory, RoutingFile},
};

/// Builds a [`Client`] with options that a [`Context`] does not have.
pub struct Builder {
    context: Option<Arc<Context>>,
    endpoints: Vec<Endpoint>,
    connector: Arc<dyn Connect>,
    transport: Transport,
    credential: Credential,
    token_source: Option<Arc<dyn TokenSource>>,
    tls_files: Option<TlsFiles>,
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
            context: None,
            endpoints,
            connector,
            transport: Transport::Auto,
            credential: Credential::None,
            token_source: None,
            tls_files: None,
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
        if context.ca().value.is_none() && endpoints.iter().any(Endpoint::is_tls) {
            return Err(Error::invalid(
                "the context names no `ca`, so no server can be verified",
                "set `ca` in the context, MESH_CA or --ca to the mesh's CA certificate (PEM)",
            ));
        }
        let files = TlsFiles::read(context)?;
        let routing_file = RoutingFile::for_context(context, files.as_ref().map(TlsFiles::ca).unwrap_or_default());
        let connector = match &files {
            Some(files) => files.connector.clone(),
            None => TlsConnect::new(None, None)?,
        };
        let mut builder = Client::builder(endpoints, Arc::new(connector));
        builder.context = Some(Arc::new(context.clone()));
        builder.credential = context.credential().clone();
        builder.timeout = context.timeout();
        builder.transport = context.transport().value;
        builder.routing_file = routing_file;
        if let Credential::Certificate { key, .. } = context.credential() {
            builder.warnings.extend(api_input::secret::permission_warning(key));
        }
        builder.warnings.extend(files.as_ref().and_then(TlsFiles::ca_warning));
        builder.tls_files = files;
        Ok(builder)
    }

    /// Sets the protocol. The default is the best one that both sides support.
    ///
    /// With [`Transport::Auto`], the first connection to a node races HTTP/3 against HTTP/2. Blocked UDP costs 240 ms
    /// once. The client then uses HTTP/2 for three minutes before it retries HTTP/3 in the background.
    /// Peers and routers use HTTP/2 unless TCP is blocked, because an idle QUIC connection needs frequent pings.
    #[must_use]
    pub fn transport(mut self, transport: Transport) -> Self {
        self.transport = transport;
        self
    }

    /// Sends `token` as the bearer token of every call.
    #[must_use]
    pub fn token(mut self, token: SecretString) -> Self {
        (self.credential, self.token_source) = (Credential::Token(token), None);
        self
    }

    /// Takes the bearer token of every call from `source`, instead of the context's token.
    #[must_use]
    pub fn token_source(mut self, source: Arc<dyn TokenSource>) -> Self {
        (self.credential, self.token_source) = (Credential::None, Some(source));
        self
    }

    /// Sets the default timeout of a call; 10 s by default.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the timeout of one connection attempt; 2 s by default. It does not include the DNS lookup.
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
        let token = match self.credential {
            Credential::None | Credential::Certificate { .. } => None,
            Credential::Token(token) => Some(Token::fixed(&token)?),
            Credential::TokenFile(path) => Some(Token::from_file(path)?),
        };
        let user_agent = MetadataValue::try_from(self.user_agent.as_bytes())
            .map_err(|_| Error::invalid("the user agent is not ASCII", ""))?;
        let traceparent = self.traceparent.as_deref().map(MetadataValue::try_from).transpose();
        let traceparent = traceparent.map_err(|_| Error::invalid("the traceparent is not ASCII", ""))?;
        let directory = Arc::new(Directory::new(self.endpoints.clone(), self.routing_file));
        let pool = Arc::new(Pool::new(Arc::clone(&self.connector), self.transport));
        let lasting_pool = match self.transport {
            Transport::Auto => Arc::new(Pool::preferring_tcp(self.connector)),
            Transport::H2 | Transport::H3 => Arc::clone(&pool),
        };
        Ok(Client {
            shared: Arc::new(Shared {
                context: self.context,
                ca_path: self.tls_files.as_ref().map(|files| files.ca_path.clone()),
                credentials: Arc::new(Credentials::new(
                    self.tls_files,
                    token,
                    self.token_source,
                    Arc::clone(&directory),
                )),
                token: None,
                directory,
                endpoints: self.endpoints,
                warnings: self.warnings,
                pool,
                lasting_pool,
                role: None,
                link: Arc::default(),
                pulse: Arc::default(),
                heartbeats: Arc::default(),
                last_stream: Arc::default(),
                transport: self.transport,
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
