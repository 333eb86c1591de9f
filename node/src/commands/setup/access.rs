//! The keys in the operator's folder, and the files by which the hosts recognise their callers.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::plan::Plan;
use super::{BACKUP_KEY, Options};
use crate::certs::authority::{self, Authority};
use crate::certs::backup_key;
use crate::certs::files::{self, Secrecy};
use crate::certs::token::{self, Claims};
use crate::commands::context;
use crate::config::Config;
use crate::config::sections::{Auth, Backup};
use crate::config::value::{Paths, Texts};
use crate::exit::{Exit, Failure};

const CA_DAYS: u32 = 3_650;
/// The token that saves backups needs no renewal. An expiry would protect nothing: its hosts have all data anyway.
const BACKUP_TOKEN_DAYS: u32 = 36_500;
const BACKUP_TOKEN: &str = "backup.jwt";
/// The unit `meshkit-backup.service` and `install.sh` name this directory too.
const BACKUP_DIR: &str = "/var/backups/meshkit";

/// The part of the nodes' folders that is equal in all regions. Otherwise a failover would lock clients out.
pub struct Access {
    pub ca: Authority,
    /// The content of `ca.crt`.
    pub trusted: Vec<u8>,
    pub auth: Auth,
    pub backup: Backup,
    /// The files that `auth` and `backup` name.
    pub files: Vec<(PathBuf, Vec<u8>, Secrecy)>,
}

impl Access {
    /// Writes the operator's folder.
    pub fn write(operator: &Path, options: &Options, plan: &Plan, own_ca: Option<Authority>) -> Result<Self, Failure> {
        let old = options.for_restore.as_deref();
        let ca = match own_ca {
            Some(ca) => {
                files::write(&operator.join("ca.crt"), ca.bundle().as_bytes(), Secrecy::Public, false)?;
                ca
            }
            None => {
                let new = authority::create(&plan.mesh, CA_DAYS)?;
                write_keys(operator, ["ca.crt", "ca.key"], [&new.certificate, &new.key], old)?;
                Authority::load(&operator.join("ca.crt"), &operator.join("ca.key"))?
            }
        };
        match (&plan.existing, &options.existing) {
            (Some(config), Some(file)) => Self::copy(ca, config, api_input::standard::folder_of(file)),
            _ => Self::create(ca, operator, options, plan),
        }
    }

    /// Writes the keys of the tokens and of the backups, and a context with an administrator's token.
    fn create(ca: Authority, operator: &Path, options: &Options, plan: &Plan) -> Result<Self, Failure> {
        let new = token::new_key()?;
        let old = options.for_restore.as_deref();
        let public_keys = write_keys(operator, ["jwt.pub", "jwt.key"], [&new.public, &new.private], old)?;

        let admin = sign(operator, plan, "admin", options.days)?;
        files::write(&operator.join("admin.jwt"), &admin, Secrecy::Secret, false)?;
        let members = plan.clusters.iter().flat_map(|cluster| &cluster.members);
        let addresses = members.map(|member| member.api.clone());
        let context = context::text(addresses, Path::new("ca.crt"), Path::new("admin.jwt"));
        files::write(
            &operator.join("context.toml"),
            context.as_bytes(),
            Secrecy::Public,
            false,
        )?;

        let backup_token = sign(operator, plan, "backup", BACKUP_TOKEN_DAYS)?;
        Ok(Self {
            trusted: ca.bundle().into(),
            ca,
            auth: Auth {
                key_files: Paths(vec!["jwt.pub".into()]),
                ..Auth::default()
            },
            backup: Backup {
                directory: Some(BACKUP_DIR.into()),
                token_file: Some(BACKUP_TOKEN.into()),
                recipients: Texts(write_backup_key(operator, options)?),
                ..Backup::default()
            },
            files: vec![
                ("jwt.pub".into(), public_keys, Secrecy::Public),
                (BACKUP_TOKEN.into(), backup_token, Secrecy::Secret),
            ],
        })
    }

    /// Reads the files of a running node, whose `node.toml` is in `folder`.
    fn copy(ca: Authority, config: &Config, folder: &Path) -> Result<Self, Failure> {
        let mut auth = config.auth.clone();
        let mut backup = config.backup.clone();
        let mut files: Vec<(PathBuf, Vec<u8>, Secrecy)> = Vec::new();
        for (number, path) in (1..).zip(auth.paths_mut().chain(&mut backup.token_file)) {
            let content = read_existing(path)?;
            let name = path.file_name().unwrap_or_default().display().to_string();
            // Files from other folders may have equal names.
            let is_beside_config = path.parent() == Some(folder);
            *path = PathBuf::from(if is_beside_config {
                name
            } else {
                format!("auth-{number}-{name}")
            });
            if !files.iter().any(|(copied, ..)| copied == path) {
                files.push((path.clone(), content, Secrecy::Secret));
            }
        }
        Ok(Self {
            ca,
            trusted: read_existing(&config.tls.ca_file)?,
            auth,
            backup,
            files,
        })
    }
}

/// Writes a public file and its private key into the operator's folder. Returns the content of the public file.
///
/// For a restore, the public file keeps all that the `old` folder trusted. The new pair is then used only if the old
/// private key is lost.
fn write_keys(
    operator: &Path,
    [public_name, private_name]: [&str; 2],
    [new_public, new_private]: [&str; 2],
    old: Option<&Path>,
) -> Result<Vec<u8>, Failure> {
    let mut public = new_public.as_bytes().to_vec();
    let mut private = new_private.as_bytes().to_vec();
    if let Some(old) = old {
        if old.join(private_name).exists() {
            public.clear();
            private = read_old(&old.join(private_name))?;
        }
        public.extend(read_old(&old.join(public_name))?);
    }

    files::write(&operator.join(public_name), &public, Secrecy::Public, false)?;
    files::write(&operator.join(private_name), &private, Secrecy::Secret, false)?;
    Ok(public)
}

/// Returns the public keys of the backups. Unless the operator has given some, it writes the private key.
///
/// A restore keeps the old key, so that one key reads all backups and the whole audit archive.
fn write_backup_key(operator: &Path, options: &Options) -> Result<Vec<String>, Failure> {
    let private = match options.old_backup_key() {
        Some(old) => files::read(&old)?,
        None if options.encrypt_backups_to.is_empty() => backup_key::create()?.private.into_bytes(),
        None => return Ok(options.encrypt_backups_to.clone()),
    };
    files::write(&operator.join(BACKUP_KEY), &private, Secrecy::Secret, false)?;

    if !options.encrypt_backups_to.is_empty() {
        return Ok(options.encrypt_backups_to.clone());
    }
    let public = backup_key::public_key_of(&String::from_utf8_lossy(&private)).ok_or_else(|| {
        let why = format!("cannot use --for-restore: its {BACKUP_KEY} has no key of age. Use another copy of the file");
        Failure::new(Exit::Config, why)
    })?;
    Ok(vec![public])
}

/// Returns a token for the subject `role`, with the scope of that name.
fn sign(operator: &Path, plan: &Plan, role: &str, days: u32) -> Result<Vec<u8>, Failure> {
    let ttl = Duration::from_secs(86_400) * days;
    let claims = Claims::for_subject(&plan.mesh, role, &format!("mesh.{role}"), ttl);
    Ok(token::sign(&operator.join("jwt.key"), &claims)?.into_bytes())
}

fn read_old(file: &Path) -> Result<Vec<u8>, Failure> {
    let cure = "Give a folder with the lost mesh's ca.crt and jwt.pub. Each of its hosts had a copy of both";
    files::read(file).map_err(|error| Failure::new(Exit::Config, format!("cannot use --for-restore: {error}. {cure}")))
}

fn read_existing(file: &Path) -> Result<Vec<u8>, Failure> {
    let cure = "Copy the files of its `[auth]`, its `backup.token_file` and its `tls.ca_file` to this machine";
    files::read(file).map_err(|error| Failure::new(Exit::Config, format!("cannot use --existing: {error}. {cure}")))
}
