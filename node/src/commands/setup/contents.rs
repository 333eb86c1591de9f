//! The files of the hosts' folders and of the operator's.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::host::Host;
use super::plan::{Cluster, Plan};
use super::{OPERATOR, Options};
use crate::certs::authority::{self, Authority};
use crate::certs::files::{self, Secrecy};
use crate::certs::identity::Identity;
use crate::certs::token::{self, Claims};
use crate::certs::{Error, issue};
use crate::commands::{context, regions_file};
use crate::config::sections::{Auth, Member, Tls};
use crate::config::value::{Paths, Tables, Texts};
use crate::config::{Config, print};
use crate::exit::{Exit, Failure};
use crate::machine::folders;
use crate::running::tls::Certificates;

const UNIT: &str = include_str!("../../../../deploy/systemd/meshkit-node.service");
const WITNESS_UNIT: &str = include_str!("../../../../deploy/systemd/meshkit-witness.service");
const INSTALL_SCRIPT: &str = include_str!("../../../../deploy/systemd/install.sh");

/// A folder below the unit's state directory can be moved aside, even if that is a mount point.
const DATA_DIR: &str = "/var/lib/meshkit/data";
const CA_DAYS: u32 = 3_650;
/// Lifetime of the operator's token.
pub const TOKEN_DAYS: u32 = 30;
/// The history that the mesh keeps. Without a limit, it would fill the disks.
const HISTORY_MS: u64 = 90 * 86_400_000;

/// The section `[auth]` and the files that it names. It is equal in all regions, or a failover would lock clients out.
struct Access {
    auth: Auth,
    files: Vec<(PathBuf, Vec<u8>, Secrecy)>,
}

/// Writes all folders into `root`. Returns the expiry of the nodes' certificates, in seconds since 1970.
pub fn write(root: &Path, options: &Options, plan: &Plan, own_ca: Option<Authority>) -> Result<u64, Failure> {
    let (operator, mesh) = (create_folder(root, OPERATOR)?, &plan.mesh);
    let ca = match own_ca {
        Some(ca) => write_public(&operator, "ca.crt", ca.bundle()).map(|()| ca)?,
        None => authority::create_in(&operator.join("ca"), mesh, CA_DAYS)?,
    };
    let (trusted, access) = match &plan.existing {
        Some(config) => (read_existing(&config.tls.ca_file)?, copy_access(config.auth.clone())?),
        None => (ca.bundle().into(), create_access(&operator, plan)?),
    };
    let mut expiry_s = u64::MAX;
    let mut write_host = |host: &Host, role: &str, identity: Identity, config: &str, unit: &str| {
        let folder = create_folder(root, &host.folder())?;
        let issued = issue::issue(&ca, &identity, &[host.plain()], options.days)?;
        files::write_pair(&folder.join(role), "crt", &issued.certificate, &issued.key, false)?;
        files::write(&folder.join("ca.crt"), &trusted, Secrecy::Public, false)?;
        write_public(&folder, &format!("{role}.toml"), config)?;
        write_public(&folder, &format!("meshkit-{role}.service"), unit)?;
        write_public(&folder, "install.sh", INSTALL_SCRIPT)?;
        expiry_s = expiry_s.min(check_certificate(&folder, role, identity, plan)?);
        Ok::<_, Failure>(folder)
    };
    for cluster in &plan.clusters {
        for (node, host) in (1..).zip(&cluster.hosts) {
            let identity = Identity::Node {
                mesh: mesh.clone(),
                cluster: cluster.id.clone(),
                node,
            };
            let config = configuration(plan, cluster, (node, host), &access.auth);
            let folder = write_host(host, "node", identity, &config, UNIT)?;
            for (name, content, secrecy) in &access.files {
                files::write(&folder.join(name), content, *secrecy, false)?;
            }
        }
    }
    if let Some(host) = &plan.witness {
        let tls = tls_files(Path::new(""), "witness");
        let config = print::witness(mesh, &host.listen(plan.api_port).to_string(), Path::new(DATA_DIR), &tls);
        write_host(
            host,
            "witness",
            Identity::Witness { mesh: mesh.clone() },
            &config,
            WITNESS_UNIT,
        )?;
    }
    if plan.clusters.len() > 1 {
        let ids = plan.clusters.iter().map(|cluster| &cluster.id);
        let witness = plan.witness.as_ref().map(|host| host.with_port(plan.api_port));
        let regions = regions_file::text(witness.as_deref(), ids, |id| id == plan.clusters[0].id);
        write_public(&operator, "regions.yaml", &regions)?;
    }
    Ok(expiry_s)
}

/// Writes the key that signs tokens, and a context with an administrator's token.
fn create_access(operator: &Path, plan: &Plan) -> Result<Access, Failure> {
    let key = token::new_key()?;
    files::write_pair(&operator.join("jwt"), "pub", &key.public, &key.private, false)?;
    let ttl = Duration::from_secs(86_400) * TOKEN_DAYS;
    let claims = Claims::for_subject(&plan.mesh, "admin", "mesh.admin", ttl);
    let admin = token::sign(&operator.join("jwt.key"), &claims)?;
    files::write(&operator.join("admin.jwt"), admin.as_bytes(), Secrecy::Secret, false)?;
    let addresses = plan.clusters.iter().flat_map(|cluster| cluster.addresses.clone());
    let context = context::text(addresses, Path::new("ca.crt"), Path::new("admin.jwt"));
    write_public(operator, "context.toml", &context)?;
    Ok(Access {
        auth: Auth {
            key_files: Paths(vec!["jwt.pub".into()]),
            ..Auth::default()
        },
        files: vec![("jwt.pub".into(), key.public.as_bytes().to_vec(), Secrecy::Public)],
    })
}

/// Reads the files of a running node's `[auth]`. They may come from several folders, so they are numbered.
fn copy_access(mut auth: Auth) -> Result<Access, Failure> {
    let mut files = Vec::new();
    for (number, path) in (1..).zip(auth.paths_mut()) {
        let content = read_existing(path)?;
        *path = format!("auth-{number}-{}", path.file_name().unwrap_or_default().display()).into();
        files.push((path.clone(), content, Secrecy::Secret));
    }
    Ok(Access { auth, files })
}

fn read_existing(file: &Path) -> Result<Vec<u8>, Failure> {
    let cure = "Copy the files of its `[auth]` and its `tls.ca_file` to this machine";
    files::read(file).map_err(|error| Failure::new(Exit::Config, format!("cannot use --existing: {error}. {cure}")))
}

/// Returns a node's `node.toml`. Its files are beside it, so it is valid in the folder and in `/etc/meshkit`.
fn configuration(plan: &Plan, cluster: &Cluster, (node, host): (u64, &Host), auth: &Auth) -> String {
    let members = (1..).zip(&cluster.hosts).map(|(id, host)| Member {
        id,
        raft: host.with_port(plan.raft_port),
        api: host.with_port(plan.api_port),
    });
    let mut config = Config::default();
    config.node.id = node;
    config.node.data_dir = DATA_DIR.into();
    config.mesh.id.clone_from(&plan.mesh);
    config.mesh.cluster.clone_from(&cluster.id);
    config.mesh.members = Tables(members.collect());
    config.api.listen = host.listen(plan.api_port);
    config.raft.listen = host.listen(plan.raft_port);
    config.tls = tls_files(Path::new(""), "node");
    config.auth.clone_from(auth);
    if cluster.id == plan.clusters[0].id {
        config.retention.initial_history_ms = HISTORY_MS;
    } else {
        let others = plan.clusters.iter().filter(|other| other.id != cluster.id);
        config.replication.follow = Texts(others.flat_map(|other| other.addresses.clone()).collect());
    }
    format!(
        "# Node {node}, on {}. `meshkit-node config print-default` shows all keys.\n\n{}",
        host.plain(),
        print::minimal(&config)
    )
}

fn tls_files(folder: &Path, role: &str) -> Tls {
    Tls {
        ca_file: folder.join("ca.crt"),
        cert_file: folder.join(format!("{role}.crt")),
        key_file: folder.join(format!("{role}.key")),
        ..Tls::default()
    }
}

/// Loads a folder's certificate as its node will, because a given CA may have constraints. Returns its expiry.
fn check_certificate(folder: &Path, role: &str, identity: Identity, plan: &Plan) -> Result<u64, Failure> {
    let dials = matches!(identity, Identity::Node { .. });
    let checked = Certificates::load(&tls_files(folder, role), identity).and_then(|loaded| {
        dials.then(|| loaded.check_client_use()).transpose()?;
        Ok(loaded.not_after())
    });
    let not_after = checked.map_err(|error| {
        // The temporary folder is about to be deleted.
        let why = error.to_string().replace(&format!("{}/", folder.display()), "");
        let cure = match plan.existing {
            Some(_) => "Give the CA of the running mesh",
            None => "Create an intermediate CA for the mesh, or leave out --ca and replace the certificates",
        };
        let message = format!("cannot use the CA: nodes would refuse the certificates that it signs ({why}). {cure}");
        Failure::new(Exit::Config, message)
    })?;
    Ok(not_after
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs())
}

fn create_folder(root: &Path, name: &str) -> Result<PathBuf, Error> {
    let path = root.join(name);
    match folders::create(&path) {
        Ok(()) => Ok(path),
        Err(source) => Err(Error::File { path, source }),
    }
}

fn write_public(folder: &Path, name: &str, text: &str) -> Result<(), Error> {
    files::write(&folder.join(name), text.as_bytes(), Secrecy::Public, false).map(drop)
}
