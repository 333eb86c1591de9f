//! Connection settings from the context file, `MESH_*` variables and flags, each value with its origin.
//!
//! Precedence is flag > environment > file > default. The file is TOML with the keys `endpoints`, `ca`, `token` |
//! `token_file` | `cert` + `key`, `timeout` and `transport`. Unknown keys are rejected. Relative paths in the file are
//! relative to the file, and `~` is `HOME`. The credential comes from the highest source that names one, and a source
//! may name only one kind. Errors and `Debug` output never show a token.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
    time::Duration,
};

use proto::names;
use secrecy::{ExposeSecret as _, SecretString};

use crate::{Endpoint, Error, Result, duration};

mod file;
mod paths;
mod resolve;

/// The timeout of a call, unless the context or the caller sets one.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of a context's files. PEM bundles and tokens stay far below it.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The source of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// The context file, and the line in it.
    File {
        /// The file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
    },
    /// An environment variable.
    Env(&'static str),
    /// A command-line flag, with its dashes.
    Flag(&'static str),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File { path, line } => write!(f, "{}:{line}", path.display()),
            Self::Env(name) => write!(f, "env {name}"),
            Self::Flag(name) => write!(f, "flag {name}"),
        }
    }
}

/// A value and its origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sourced<T> {
    /// The value in force.
    pub value: T,
    /// The value's source.
    pub origin: Origin,
}

impl<T> Sourced<T> {
    fn default(value: T) -> Self {
        Self {
            value,
            origin: Origin::Default,
        }
    }
}

/// The transport protocol. Loopback `http` endpoints support only HTTP/2.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Transport {
    /// HTTP/3 if available, otherwise HTTP/2.
    #[default]
    Auto,
    /// HTTP/3 only: nothing goes over TCP.
    H3,
    /// HTTP/2 only.
    H2,
}

impl Transport {
    /// `auto`, `h3` or `h2`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::H3 => "h3",
            Self::H2 => "h2",
        }
    }

    fn parse(text: &str, origin: &Origin) -> Result<Self> {
        let text = text.trim();
        match text.to_ascii_lowercase().as_str() {
            "auto" => Ok(Self::Auto),
            "h3" => Ok(Self::H3),
            "h2" => Ok(Self::H2),
            _ => Err(Error::invalid(
                format!("`transport` is `{text}` ({origin})"),
                "write auto, h3 or h2",
            )),
        }
    }
}

/// The caller's credential.
#[derive(Clone, Default)]
pub enum Credential {
    /// No credential.
    #[default]
    None,
    /// A bearer token.
    Token(SecretString),
    /// A file that holds a bearer token; read again when it changes.
    TokenFile(PathBuf),
    /// A client certificate (PEM chain) and its key (PEM).
    Certificate {
        /// The certificate chain.
        cert: PathBuf,
        /// Its private key.
        key: PathBuf,
    },
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("None"),
            Self::Token(_) => f.write_str("Token(hidden)"),
            Self::TokenFile(path) => f.debug_tuple("TokenFile").field(path).finish(),
            Self::Certificate { cert, key } => f
                .debug_struct("Certificate")
                .field("cert", cert)
                .field("key", key)
                .finish(),
        }
    }
}

/// Command-line flags. An absent one falls back to the environment and the file.
#[derive(Debug, Clone, Default)]
pub struct Flags {
    /// `--context FILE`
    pub context: Option<PathBuf>,
    /// `--endpoints A,B`
    pub endpoints: Option<String>,
    /// `--ca FILE`
    pub ca: Option<PathBuf>,
    /// `--token-file FILE`
    pub token_file: Option<PathBuf>,
    /// `--cert FILE`
    pub cert: Option<PathBuf>,
    /// `--key FILE`
    pub key: Option<PathBuf>,
    /// `--request-timeout 20s`
    pub timeout: Option<Duration>,
    /// `--transport auto|h3|h2`
    pub transport: Option<String>,
}

/// The environment variables that a context reads. They are passed as a value, so that tests need no separate process.
#[derive(Clone, Default)]
pub struct Environment {
    variables: BTreeMap<String, String>,
}

impl Environment {
    /// Reads the process's `MESH_*` variables, likely misspellings of them, and `HOME`. Skips variables that are not
    /// UTF-8.
    pub fn from_process() -> Self {
        let wanted =
            |name: &str| name == "HOME" || name.starts_with("MESH_") || names::suggest_client_variable(name).is_some();
        std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .filter(|(name, _)| wanted(name))
            .collect()
    }

    /// Returns a variable's value. An empty one counts as unset.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.variables
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// Returns a variable's value as [`get`](Self::get) does, after checking for misspellings.
    ///
    /// # Errors
    /// `invalid_argument` if a misspelling of `name` is set to another value than `name`. Ignoring it could connect to
    /// the wrong mesh or use the wrong credential.
    pub fn read(&self, name: &'static str) -> Result<Option<&str>> {
        let value = self.get(name);
        let others = self.variables.iter().filter(|(_, other)| !other.is_empty());
        let mut others = others.filter(|(_, other)| value != Some(other.as_str()));
        match others.find(|(other, _)| names::suggest_client_variable(other) == Some(name)) {
            None => Ok(value),
            Some((other, _)) => Err(Error::invalid(
                format!("unknown environment variable {other}: did you mean {name}?"),
                format!("set {name} instead, and unset {other}"),
            )),
        }
    }
}

impl FromIterator<(String, String)> for Environment {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(variables: I) -> Self {
        Self {
            variables: variables.into_iter().collect(),
        }
    }
}

/// The endpoints, credential and limits of a client.
#[derive(Debug, Clone)]
pub struct Context {
    file: Sourced<Option<PathBuf>>,
    endpoints: Sourced<Vec<Endpoint>>,
    ca: Sourced<Option<PathBuf>>,
    credential: Sourced<Credential>,
    timeout: Sourced<Duration>,
    transport: Sourced<Transport>,
}

impl Context {
    /// Merges flags, environment and file. Reads the context file, but not the CA, keys or token file.
    ///
    /// # Errors
    /// `invalid_argument` with the faulty source: a missing context file, an unknown key, an invalid value, or two
    /// kinds of credential in one source.
    pub fn load(flags: &Flags, environment: &Environment) -> Result<Self> {
        resolve::resolve(flags, environment)
    }

    /// Returns the context file, or `None` if none was named and the default one does not exist.
    pub fn file(&self) -> &Sourced<Option<PathBuf>> {
        &self.file
    }

    /// Returns the endpoints, which may be empty.
    pub fn endpoints(&self) -> &Sourced<Vec<Endpoint>> {
        &self.endpoints
    }

    /// Returns the CA file.
    pub fn ca(&self) -> &Sourced<Option<PathBuf>> {
        &self.ca
    }

    /// Returns the credential.
    pub fn credential(&self) -> &Credential {
        &self.credential.value
    }

    /// Returns the origin of the credential.
    pub fn credential_origin(&self) -> &Origin {
        &self.credential.origin
    }

    /// Returns the timeout of a request.
    pub fn timeout(&self) -> Duration {
        self.timeout.value
    }

    /// Returns the origin of the timeout.
    pub fn timeout_origin(&self) -> &Origin {
        &self.timeout.origin
    }

    /// Returns the transport protocol.
    pub fn transport(&self) -> &Sourced<Transport> {
        &self.transport
    }

    pub(crate) fn require_endpoints(&self) -> Result<Vec<Endpoint>> {
        if self.endpoints.value.is_empty() {
            return Err(no_endpoints());
        }
        let plain = self.endpoints.value.iter().find(|endpoint| !endpoint.is_tls());
        if let Some(plain) = plain.filter(|_| self.transport.value == Transport::H3) {
            return Err(Error::invalid(
                format!(
                    "`transport` is h3 ({}), which requires TLS, but {plain} has none",
                    self.transport.origin
                ),
                "write auto or h2, or name https endpoints",
            ));
        }
        Ok(self.endpoints.value.clone())
    }

    /// Reads the CA's PEM, if the context names one.
    ///
    /// # Errors
    /// `invalid_argument` if the file cannot be read.
    pub fn read_ca(&self) -> Result<Option<Vec<u8>>> {
        self.ca.value.as_deref().map(|path| read(path, "ca")).transpose()
    }
}

pub(crate) fn no_endpoints() -> Error {
    Error::invalid(
        "no endpoint is known",
        "name the mesh: --context FILE, MESH_CONTEXT, MESH_ENDPOINTS, or ~/.config/meshkit/context.toml",
    )
}

/// Reads a token file.
pub(crate) fn read_token(path: &Path) -> Result<SecretString> {
    let hint = "the file must contain only the token";
    let text = SecretString::from(read_text(path, "token_file", hint)?);
    if api_input::secret::token(text.expose_secret()).is_empty() {
        let detail = format!("`token_file` {} is empty", path.display());
        return Err(Error::invalid(detail, hint));
    }
    Ok(text)
}

/// Reads a text file in any encoding that editors and shells produce.
pub(crate) fn read_text(path: &Path, key: &str, hint: &str) -> Result<String> {
    let bytes = read(path, key)?;
    let text = api_input::text::decode(&bytes);
    text.map(Cow::into_owned)
        .map_err(|error| Error::invalid(format!("`{key}` {}: {error}", path.display()), hint))
}

/// Reads the file that the context names under `key`.
pub(crate) fn read(path: &Path, key: &str) -> Result<Vec<u8>> {
    use std::io::Read as _;
    let failed = |error: &std::io::Error| {
        Error::invalid(
            format!("`{key}` {} cannot be read: {error}", path.display()),
            "check the path, see `mesh context show --show-origin`",
        )
    };
    let file = std::fs::File::open(path).map_err(|error| failed(&error))?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| failed(&error))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(Error::invalid(
            format!("`{key}` {} is larger than 1 MiB", path.display()),
            "name another file",
        ));
    }
    Ok(bytes)
}

fn parse_timeout(text: &str, origin: &Origin) -> Result<Duration> {
    let parsed = duration::parse(text).map_err(|error| Error::invalid(format!("`timeout` ({origin}): {error}"), ""))?;
    if parsed.is_zero() {
        return Err(Error::invalid(
            format!("`timeout` is 0 ({origin})"),
            "give at least 1ms, such as 20s",
        ));
    }
    Ok(parsed)
}

fn default_timeout() -> Sourced<Duration> {
    Sourced::default(DEFAULT_TIMEOUT)
}
