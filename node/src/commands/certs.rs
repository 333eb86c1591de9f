//! `meshkit-node certs …`.

pub mod renew_all;

use std::path::PathBuf;
use std::time::Duration;

use api_input::standard;
use clap::{Args, Subcommand};

use crate::certs::Error;
use crate::certs::authority::{self, Authority};
use crate::certs::files::{self, Secrecy};
use crate::certs::identity::Identity;
use crate::certs::issue::{self, IssuedCertificate};
use crate::certs::statement;
use crate::certs::token::{self, Claims};
use crate::commands::paths::{input_file, output_path, secret_file};
use crate::commands::printing::eprintln;
use crate::config::check::is_id;

/// Certificates, signing keys and tokens.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// The commands that only read and write files.
    #[command(flatten)]
    Offline(OfflineCommand),
    /// Renew the certificates of all running nodes and of the witness, in all regions, over the network.
    RenewAll(renew_all::Options),
}

/// The commands that only read and write files.
#[derive(Debug, Subcommand)]
pub enum OfflineCommand {
    /// Create a certificate authority for a mesh.
    Ca {
        /// The mesh's id.
        #[arg(long)]
        mesh: String,
        /// Directory for the output files.
        #[command(flatten)]
        output: Output,
        /// Days until it expires.
        #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
    },
    /// Issue a node's certificate and key.
    Node {
        /// The signing CA.
        #[command(flatten)]
        ca: CaFiles,
        /// The mesh's id.
        #[arg(long)]
        mesh: String,
        /// The cluster's id.
        #[arg(long)]
        cluster: String,
        /// The node's id.
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..1 << 53))]
        node: u64,
        /// A host name or IP address of the node. May be repeated.
        #[arg(long = "host", required = true)]
        hosts: Vec<String>,
        /// Directory for the output files.
        #[command(flatten)]
        output: Output,
        /// Days until it expires; never later than the CA.
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
    },
    /// Issue a client's certificate and key.
    Client(ClientArgs),
    /// Renew a certificate with the same key, identity and host names.
    Renew {
        /// The signing CA.
        #[command(flatten)]
        ca: CaFiles,
        /// The certificate to renew; it is replaced. With `-`, the new one goes to standard output.
        #[arg(long, value_parser = input_file())]
        cert: PathBuf,
        /// The certificate's private key. It is not needed, and only checked.
        #[arg(long, value_parser = secret_file())]
        key: Option<PathBuf>,
        /// Days until it expires; never later than the CA.
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
    },
    /// Create a token signing key. List its public key in the nodes' `auth.key_files`.
    JwtKey {
        /// Directory for the output files.
        #[command(flatten)]
        output: Output,
    },
    /// Sign a token and write it to a file.
    Token(TokenArgs),
    /// Issue the witness's certificate and key.
    Witness(WitnessArgs),
    /// Sign an attestation statement for the identity and key in a node's or witness's certificate.
    Attest(AttestArgs),
}

/// Arguments of `certs client`.
#[derive(Debug, Args)]
pub struct ClientArgs {
    /// The signing CA.
    #[command(flatten)]
    ca: CaFiles,
    /// The mesh's id.
    #[arg(long)]
    mesh: String,
    /// The client's name.
    #[arg(long, required_unless_present_any = ["peer", "service"])]
    name: Option<String>,
    /// Issue the certificate for the peer with this id. With an `[[auth.binding]]` of `mesh.peer`, it can heartbeat and
    /// acknowledge as that peer.
    #[arg(long, conflicts_with = "name")]
    peer: Option<String>,
    /// The service whose processes share the certificate. With an `[[auth.binding]]` of `mesh.join`, they join it as peers.
    #[arg(long, conflicts_with_all = ["name", "peer"])]
    service: Option<String>,
    /// Directory for the output files.
    #[command(flatten)]
    output: Output,
    /// Days until it expires; never later than the CA.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
}

impl ClientArgs {
    fn issue(&self) -> Result<IssuedCertificate, Error> {
        let mesh = validate_id("mesh", &self.mesh)?.to_owned();
        let identity = match (&self.peer, &self.service) {
            (Some(peer), _) => Identity::Peer {
                mesh,
                id: validate_id("peer", peer)?.to_owned(),
            },
            (None, Some(service)) => Identity::Service {
                mesh,
                name: validate_id("service", service)?.to_owned(),
            },
            (None, None) => Identity::Client {
                mesh,
                name: validate_id("client", self.name.as_deref().unwrap_or_default())?.to_owned(),
            },
        };
        issue::issue(&self.ca.load()?, &identity, &[], self.days)
    }
}

/// Arguments of `certs witness`.
#[derive(Debug, Args)]
pub struct WitnessArgs {
    #[command(flatten)]
    ca: CaFiles,
    /// The mesh's id.
    #[arg(long)]
    mesh: String,
    /// A host name or IP address of the witness. May be repeated.
    #[arg(long = "host", required = true)]
    hosts: Vec<String>,
    #[command(flatten)]
    output: Output,
    /// Days until it expires; never later than the CA.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
}

impl WitnessArgs {
    fn issue(&self) -> Result<IssuedCertificate, Error> {
        let mesh = validate_id("mesh", &self.mesh)?.to_owned();
        issue::issue(&self.ca.load()?, &Identity::Witness { mesh }, &self.hosts, self.days)
    }
}

/// Arguments of `certs attest`.
#[derive(Debug, Args)]
pub struct AttestArgs {
    /// The attestation authority's private key, made by `certs jwt-key`.
    #[arg(long, value_parser = secret_file())]
    key: PathBuf,
    /// The certificate of the node or witness.
    #[arg(long, value_parser = input_file())]
    cert: PathBuf,
    /// The statement's lifetime, such as 1h30m or 30d.
    #[arg(long, default_value = "90d", value_parser = token::parse_ttl)]
    ttl: Duration,
    /// The file to write; `-` is standard output.
    #[arg(long, value_parser = output_path())]
    out: PathBuf,
    /// Overwrite the file if it exists.
    #[arg(long)]
    force: bool,
}

/// The output files for a certificate and its key: `<out>.crt` and `<out>.key`.
#[derive(Debug, Args)]
pub struct Output {
    /// Path without extension: `.crt` (or `.pub`) and `.key` are appended. `-` writes both to standard output, the key last.
    #[arg(long, value_parser = output_path())]
    out: PathBuf,
    /// Overwrite existing files.
    #[arg(long)]
    force: bool,
}

/// The CA that signs.
#[derive(Debug, Args)]
pub struct CaFiles {
    /// The CA's certificate, PEM. If it is a bundle, the certificate that matches --ca-key is used.
    #[arg(long = "ca", value_parser = input_file())]
    ca: PathBuf,
    /// The CA's private key, PEM.
    #[arg(long = "ca-key", value_parser = secret_file())]
    ca_key: PathBuf,
}

/// Arguments of `certs token`.
#[derive(Debug, Args)]
pub struct TokenArgs {
    /// The signing key: made by `certs jwt-key`, or any P-256, Ed25519 or RSA key in PEM.
    #[arg(long, value_parser = secret_file())]
    key: PathBuf,
    /// The mesh's id: the token's audience.
    #[arg(long)]
    mesh: String,
    /// The token's subject: the principal that it authenticates.
    #[arg(long, required_unless_present_any = ["peer", "service"])]
    subject: Option<String>,
    /// Issue the token for the peer with this id. The token holds `mesh.peer` and every `--scope`. Without
    /// `--own-shards-only` it also holds `mesh.observe`, which reads all records and the audit trail.
    #[arg(long, conflicts_with = "subject")]
    peer: Option<String>,
    /// With `--peer`: grant only `mesh.peer`. Recommended unless the program also routes requests to other peers.
    #[arg(long, requires = "peer", conflicts_with_all = ["scopes", "subject"])]
    own_shards_only: bool,
    /// The service whose processes share the token. It holds only `mesh.join`: joining that service and reading its shard map.
    #[arg(long, conflicts_with_all = ["subject", "peer", "own_shards_only", "scopes"])]
    service: Option<String>,
    /// `mesh.read`, `mesh.observe`, `mesh.operate`, `mesh.admin` or, for a peer, `mesh.peer`. Repeat for more. The first
    /// three can be limited, as in `mesh.operate:service/orders` or `mesh.read:namespace/carts`.
    #[arg(long = "scope", required_unless_present_any = ["peer", "service"])]
    scopes: Vec<String>,
    /// The token's lifetime, such as 1h30m or 30d.
    #[arg(long, default_value = "12h", value_parser = token::parse_ttl)]
    ttl: Duration,
    /// The issuer, as in the nodes' `auth.issuer`.
    #[arg(long, default_value = "meshkit")]
    issuer: String,
    /// The key id (`kid`). Needed if the nodes read their keys from a JWKS file.
    #[arg(long, default_value = "")]
    key_id: String,
    /// The file to write, readable only by its owner; `-` is standard output.
    #[arg(long, value_parser = output_path())]
    out: PathBuf,
    /// Overwrite the file if it exists.
    #[arg(long)]
    force: bool,
}

impl TokenArgs {
    fn claims(&self) -> Result<Claims, Error> {
        let mesh = validate_id("mesh", &self.mesh)?.to_owned();
        let (issuer, key_id) = (self.issuer.clone(), self.key_id.clone());
        if let Some(service) = &self.service {
            let claims = Claims::for_service(&mesh, validate_id("service", service)?, self.ttl);
            return Ok(Claims {
                issuer,
                key_id,
                ..claims
            });
        }
        if let Some(peer) = &self.peer {
            let mut claims = Claims::for_peer(&mesh, validate_id("peer", peer)?, self.ttl);
            if !self.own_shards_only {
                claims.scopes.push("mesh.observe".to_owned());
            }
            claims.scopes.extend(self.scopes.iter().cloned());
            return Ok(Claims {
                issuer,
                key_id,
                ..claims
            });
        }
        Ok(Claims {
            subject: self.subject.clone().unwrap_or_default(),
            scopes: self.scopes.clone(),
            ttl: self.ttl,
            issuer,
            mesh,
            key_id,
        })
    }
}

/// Runs a `certs` subcommand. Returns the files that it wrote.
pub fn run(command: &OfflineCommand) -> Result<Vec<PathBuf>, Error> {
    match command {
        OfflineCommand::Ca { mesh, output, days } => {
            let created = authority::create(validate_id("mesh", mesh)?, *days)?;
            output.write(&IssuedCertificate {
                certificate: created.certificate,
                key: created.key,
            })
        }
        OfflineCommand::Node {
            ca,
            mesh,
            cluster,
            node,
            hosts,
            output,
            days,
        } => {
            let (mesh, cluster) = (
                validate_id("mesh", mesh)?.to_owned(),
                validate_id("cluster", cluster)?.to_owned(),
            );
            let identity = Identity::Node {
                mesh,
                cluster,
                node: *node,
            };
            let ca = ca.load()?.replacing(&files::append_extension(&output.out, "crt"));
            output.write(&issue::issue(&ca, &identity, hosts, *days)?)
        }
        OfflineCommand::Client(args) => args.output.write(&args.issue()?),
        OfflineCommand::Renew { ca, cert, key, days } => {
            let certificate = issue::renew(&ca.load()?.replacing(cert), cert, key.as_deref(), *days)?;
            files::write(
                &standard::output_of(cert),
                certificate.as_bytes(),
                Secrecy::Public,
                true,
            )
        }
        OfflineCommand::JwtKey { output } => {
            let created = token::new_key()?;
            files::write_pair(&output.out, "pub", &created.public, &created.private, output.force)
        }
        OfflineCommand::Witness(args) => args.output.write(&args.issue()?),
        OfflineCommand::Attest(args) => {
            let signed = statement::sign(&args.key, &args.cert, args.ttl)?;
            files::write(&args.out, signed.as_bytes(), Secrecy::Public, args.force)
        }
        OfflineCommand::Token(args) => {
            let signed = token::sign(&args.key, &args.claims()?)?;
            if args.peer.is_some() && !args.own_shards_only {
                eprintln!(
                    "note: this token can read all records and the audit trail; --own-shards-only issues one that cannot"
                );
            }
            files::write(&args.out, signed.as_bytes(), Secrecy::Secret, args.force)
        }
    }
}

/// Returns `text` if it is an id. `kind` names it in the error.
pub(super) fn validate_id<'t>(kind: &str, text: &'t str) -> Result<&'t str, Error> {
    if is_id(text) {
        return Ok(text);
    }
    Err(Error::Invalid(format!(
        "{text:?} is not a valid {kind} id: use a-z, 0-9, `.`, `_` and `-`, and start and end with a letter or digit"
    )))
}

impl CaFiles {
    fn load(&self) -> Result<Authority, Error> {
        Authority::load(&self.ca, &self.ca_key)
    }
}

impl Output {
    fn write(&self, issued: &IssuedCertificate) -> Result<Vec<PathBuf>, Error> {
        files::write_pair(&self.out, "crt", &issued.certificate, &issued.key, self.force)
    }
}

#[cfg(test)]
mod tests;
