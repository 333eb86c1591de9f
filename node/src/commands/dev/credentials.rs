//! Certificates and tokens of a development mesh.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::certs::authority::{self, Authority};
use crate::certs::files::{self, Secrecy};
use crate::certs::token::{self, Claims};
use crate::certs::{self, issue};
use crate::exit::{Exit, Failure};

use super::layout::Layout;
use super::plan::Plan;

/// Token lifetime. A development mesh lives for a day or two, so its tokens need not expire sooner.
const TOKEN_TTL: Duration = Duration::from_secs(30 * 86_400);

const DAYS: u32 = 365;

/// The host names of a node on this machine.
const HOSTS: [&str; 3] = ["127.0.0.1", "::1", "localhost"];

/// Token name, subject, scope. `admin2` is a second person.
const TOKENS: [(&str, &str, &str); 5] = [
    ("read", "dev-reader", "mesh.read"),
    ("observe", "dev-observer", "mesh.observe"),
    ("operate", "dev-operator", "mesh.operate"),
    ("admin", "dev-admin", "mesh.admin"),
    ("admin2", "dev-admin-2", "mesh.admin"),
];

/// The issued credentials.
#[derive(Debug)]
pub struct Credentials {
    /// The CA's certificate.
    pub ca_file: PathBuf,
    /// Tokens by name.
    pub tokens: BTreeMap<&'static str, String>,
}

/// Issues all certificates and tokens.
pub fn issue(layout: &Layout, plan: &Plan) -> Result<Credentials, Failure> {
    let mesh = &plan.mesh;
    let failed = |error: certs::Error| Failure::new(Exit::Failed, error.to_string());
    let write_secret = |path: &Path, text: &str| files::write(path, text.as_bytes(), Secrecy::Secret, false).map(drop);
    let write_public = |path: &Path, text: &str| files::write(path, text.as_bytes(), Secrecy::Public, false).map(drop);

    let (ca_file, ca_key_file) = (layout.file("ca.crt"), layout.file("ca.key"));
    let new_ca = authority::create(mesh, DAYS).map_err(failed)?;
    write_secret(&ca_key_file, &new_ca.key)
        .and_then(|()| write_public(&ca_file, &new_ca.certificate))
        .map_err(failed)?;
    let ca = Authority::from_pem(&new_ca.certificate, &new_ca.key, &ca_file, &ca_key_file).map_err(failed)?;
    let hosts = HOSTS.map(str::to_owned);
    for process in plan.processes() {
        layout.create_directory(&process.directory)?;
        let issued = issue::issue(&ca, &process.identity, &hosts, DAYS).map_err(failed)?;
        write_secret(&process.file("key"), &issued.key)
            .and_then(|()| write_public(&process.file("crt"), &issued.certificate))
            .map_err(failed)?;
    }

    let key_file = layout.file("jwt.key");
    let key = token::new_key().map_err(failed)?;
    write_secret(&key_file, &key.private)
        .and_then(|()| write_public(&layout.file("jwt.pub"), &key.public))
        .map_err(failed)?;
    layout.create_directory(&layout.file("tokens"))?;
    let mut tokens = BTreeMap::new();
    for (name, subject, scope) in TOKENS {
        let claims = Claims {
            subject: subject.to_owned(),
            scopes: vec![scope.to_owned()],
            ttl: TOKEN_TTL,
            issuer: "meshkit".to_owned(),
            mesh: mesh.to_owned(),
            key_id: String::new(),
        };
        let signed = token::sign(&key_file, &claims).map_err(failed)?;
        write_secret(&token_file(layout, name), &signed).map_err(failed)?;
        tokens.insert(name, signed);
    }
    if let Some(service) = &plan.service {
        let signed = token::sign(&key_file, &Claims::for_service(mesh, &service.name, TOKEN_TTL)).map_err(failed)?;
        write_secret(&token_file(layout, &service.name), &signed).map_err(failed)?;
    }
    Ok(Credentials { ca_file, tokens })
}

/// Returns true if every development mesh has a token of this name.
pub fn is_operator_token(name: &str) -> bool {
    TOKENS.iter().any(|(taken, ..)| *taken == name)
}

/// Returns the path of a token's file.
pub fn token_file(layout: &Layout, name: &str) -> PathBuf {
    layout.file("tokens").join(format!("{name}.jwt"))
}
