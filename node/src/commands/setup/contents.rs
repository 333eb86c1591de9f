//! The files of the hosts' folders.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::access::Access;
use super::host::Host;
use super::plan::{Cluster, Plan};
use super::{OPERATOR, Options};
use crate::certs::authority::Authority;
use crate::certs::files::{self, Secrecy};
use crate::certs::identity::Identity;
use crate::certs::{Error, issue};
use crate::commands::regions_file;
use crate::config::sections::Tls;
use crate::config::value::{Tables, Texts};
use crate::config::{Config, print};
use crate::exit::{Exit, Failure};
use crate::machine::folders;
use crate::running::tls::Certificates;

const UNIT: &str = include_str!("../../../../deploy/systemd/meshkit-node.service");
const WITNESS_UNIT: &str = include_str!("../../../../deploy/systemd/meshkit-witness.service");
const BACKUP_UNIT: &str = include_str!("../../../../deploy/systemd/meshkit-backup.service");
const BACKUP_TIMER: &str = include_str!("../../../../deploy/systemd/meshkit-backup.timer");
const INSTALL_SCRIPT: &str = include_str!("../../../../deploy/systemd/install.sh");

/// A folder below the unit's state directory can be moved aside, even if that is a mount point.
const DATA_DIR: &str = "/var/lib/meshkit/data";
/// The age at which the mesh deletes history that the backups have archived. Without a limit, it would fill the disks.
const HISTORY_MS: u64 = 90 * 86_400_000;

/// Writes all folders into `root`. Returns the expiry of the nodes' certificates, in seconds since 1970.
pub fn write(root: &Path, options: &Options, plan: &Plan, own_ca: Option<Authority>) -> Result<u64, Failure> {
    let mesh = &plan.mesh;
    let operator = create_folder(root, OPERATOR)?;
    let access = Access::write(&operator, options, plan, own_ca)?;

    let mut expiry_s = u64::MAX;
    let mut write_host = |host: &Host, role: &str, identity: Identity, config: &str, unit: &str| {
        let folder = create_folder(root, &host.folder())?;
        let issued = issue::issue(&access.ca, &identity, &[host.plain()], options.days)?;
        files::write_pair(&folder.join(role), "crt", &issued.certificate, &issued.key, false)?;
        files::write(&folder.join("ca.crt"), &access.trusted, Secrecy::Public, false)?;
        write_public(&folder, &format!("{role}.toml"), config)?;
        write_public(&folder, &format!("meshkit-{role}.service"), unit)?;
        write_public(&folder, "install.sh", INSTALL_SCRIPT)?;
        expiry_s = expiry_s.min(check_certificate(&folder, role, identity, plan)?);
        Ok::<_, Failure>(folder)
    };
    for cluster in &plan.clusters {
        for (&node, host) in &cluster.hosts {
            let identity = Identity::Node {
                mesh: mesh.clone(),
                cluster: cluster.id.clone(),
                node,
            };
            let config = configuration(plan, cluster, (node, host), &access);
            let folder = write_host(host, "node", identity, &config, UNIT)?;
            for (name, content, secrecy) in &access.files {
                files::write(&folder.join(name), content, *secrecy, false)?;
            }
            if access.backup.directory.is_some() {
                write_public(&folder, "meshkit-backup.service", BACKUP_UNIT)?;
                write_public(&folder, "meshkit-backup.timer", BACKUP_TIMER)?;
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

/// Returns a node's `node.toml`. Its files are beside it, so it is valid in the folder and in `/etc/meshkit`.
fn configuration(plan: &Plan, cluster: &Cluster, (node, host): (u64, &Host), access: &Access) -> String {
    let mut config = Config::default();
    config.node.id = node;
    config.node.data_dir = DATA_DIR.into();
    config.mesh.id.clone_from(&plan.mesh);
    config.mesh.cluster.clone_from(&cluster.id);
    config.mesh.members = Tables(cluster.members.clone());
    config.api.listen = host.listen(plan.api_port);
    config.raft.listen = host.listen(plan.raft_port);
    config.tls = tls_files(Path::new(""), "node");
    config.auth.clone_from(&access.auth);
    config.backup.clone_from(&access.backup);
    if cluster.id == plan.clusters[0].id {
        config.retention.initial_history_ms = HISTORY_MS;
        if let Some(existing) = &plan.existing {
            config.replication.follow.clone_from(&existing.replication.follow);
        }
    } else {
        let others = plan.clusters.iter().filter(|other| other.id != cluster.id);
        let members = others.flat_map(|other| &other.members);
        config.replication.follow = Texts(members.map(|member| member.api.clone()).collect());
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
