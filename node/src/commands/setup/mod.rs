//! `meshkit-node setup`: all files of a new mesh, of a cluster for a restore, or of further regions and nodes.
//!
//! ```text
//! <out>/host-<host>/  node.toml, node.crt, node.key, ca.crt, jwt.pub, backup.jwt, the systemd units, install.sh
//! <out>/operator/     context.toml, admin.jwt, ca.crt, ca.key, jwt.pub, jwt.key, backup.key, regions.yaml
//! ```
//!
//! It uses no network. It writes into a temporary folder and renames that, so `<out>` is complete or absent.

mod access;
mod contents;
mod host;
mod plan;
mod steps;

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use api_input::{encrypted, standard};
use clap::{ArgGroup, Args};

use self::plan::Plan;
use crate::certs::authority::Authority;
use crate::commands::paths::{input_file, output_path, secret_file};
use crate::commands::printing::println;
use crate::exit::{Exit, Failure};
use crate::machine::folders;

/// The name of the operator's folder.
const OPERATOR: &str = "operator";
/// The private key of the backups, in that folder.
const BACKUP_KEY: &str = "backup.key";

/// Arguments of `meshkit-node setup`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("addition").args(["passive", "node"])))]
pub struct Options {
    /// Three or five host names or IP addresses, at which clients and the other nodes reach each node.
    #[arg(value_name = "HOST", required_unless_present = "existing")]
    hosts: Vec<String>,
    /// A further region: its cluster's id, and its three or five hosts. Several take over in the order given.
    #[arg(long, value_name = "CLUSTER=HOST,HOST,HOST")]
    passive: Vec<String>,
    /// The host of the witness, at a site without a cluster. It listens on the API port. Leave it out if the mesh has one.
    #[arg(long, value_name = "HOST", requires = "passive")]
    witness: Option<String>,
    /// A further node of the cluster of --existing, or the new host of one that `recover` will move.
    #[arg(long, value_name = "ID=HOST", requires = "existing")]
    node: Vec<String>,
    /// Add to a running mesh. Give a node.toml of its active cluster, or of the cluster that gets the nodes. The files
    /// that it names are copied.
    #[arg(long, value_name = "FILE", value_parser = input_file())]
    #[arg(requires_all = ["addition", "ca"], conflicts_with_all = ["hosts", "mesh", "cluster"])]
    existing: Option<PathBuf>,
    /// Prepare a cluster into which you restore a backup. Give the lost mesh's folder `operator`, so that its tokens
    /// and certificates stay valid. A key that is missing there is replaced.
    #[arg(long, value_name = "DIR", value_parser = output_path())]
    #[arg(requires = "cluster", conflicts_with_all = ["existing", "passive"])]
    for_restore: Option<PathBuf>,
    /// Encrypt the hosts' backups to this public key of age, instead of to operator/backup.key; repeatable.
    #[arg(long, value_name = "KEY", conflicts_with = "existing")]
    encrypt_backups_to: Vec<String>,
    /// The mesh's id. It cannot be changed later.
    #[arg(long, default_value = "prod")]
    mesh: String,
    /// The cluster's id, such as the name of its region. It cannot be changed later.
    #[arg(long, default_value = "main")]
    cluster: String,
    /// The folder to create. It must not exist.
    #[arg(long, value_name = "DIR", default_value = "meshkit-setup", value_parser = output_path())]
    out: PathBuf,
    /// Use this CA instead of a new one. Nodes and the operator trust every certificate in the file.
    #[arg(long, value_name = "FILE", requires = "ca_key", value_parser = input_file())]
    ca: Option<PathBuf>,
    /// The private key of that CA. It is not copied.
    #[arg(long, value_name = "FILE", requires = "ca", value_parser = secret_file())]
    ca_key: Option<PathBuf>,
    /// Days until the nodes' certificates and the operator's token expire. A certificate never outlasts the CA.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// The port for clients, TCP and UDP [default: 7401, or that of --existing].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..))]
    api_port: Option<u16>,
    /// The port for consensus between the nodes, TCP [default: 7501, or that of --existing].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..))]
    raft_port: Option<u16>,
}

/// Writes the folder, and prints the remaining steps.
///
/// # Errors
/// An argument is invalid, the folder exists, or a file cannot be written. Nothing is left behind.
pub fn run(options: &Options) -> Result<(), Failure> {
    let plan = Plan::new(options)?;
    if plan.api_port == plan.raft_port {
        let why = "cannot use one port for the API and for consensus: change --api-port or --raft-port";
        return Err(Failure::new(Exit::Config, why));
    }
    for recipient in &options.encrypt_backups_to {
        encrypted::check_recipient(recipient)
            .map_err(|why| Failure::new(Exit::Config, format!("cannot use --encrypt-backups-to: {why}")))?;
    }
    let own_ca = options.load_ca()?;
    let (out, parent) = check_destination(&options.out)?;

    let failed = |error: io::Error| Failure::new(Exit::Failed, format!("cannot write {}: {error}", out.display()));
    let draft = tempfile::Builder::new()
        .prefix(".meshkit-setup-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(&parent)
        .map_err(failed)?;
    let expiry_s = contents::write(draft.path(), options, &plan, own_ca)?;
    // If the name was taken meanwhile, this fails unless it is an empty folder.
    std::fs::rename(draft.path(), &out).map_err(failed)?;
    drop(draft.keep());
    folders::sync(&parent).map_err(failed)?;
    println!("{}", steps::text(&out, options, &plan, expiry_s));
    Ok(())
}

impl Options {
    /// Returns the file of the key that decrypts the lost mesh's backups, if the folder of --for-restore has it.
    fn old_backup_key(&self) -> Option<PathBuf> {
        let file = self.for_restore.as_ref()?.join(BACKUP_KEY);
        file.exists().then_some(file)
    }

    fn load_ca(&self) -> Result<Option<Authority>, Failure> {
        let (Some(file), Some(key)) = (&self.ca, &self.ca_key) else {
            return Ok(None);
        };
        let ca = Authority::load(file, key)
            .map_err(|error| Failure::new(Exit::Config, format!("cannot use the CA: {error}")))?;
        if ca.is_leaf() {
            let why = format!(
                "cannot use the CA: its certificate in {} has `CA:FALSE`. Give the certificate and key of a CA, or leave \
                 out --ca to create one",
                file.display()
            );
            return Err(Failure::new(Exit::Config, why));
        }
        Ok(Some(ca))
    }
}

/// Returns the absolute paths of the new folder and of its parent.
fn check_destination(out: &Path) -> Result<(PathBuf, PathBuf), Failure> {
    let refuse = |why: &str| Failure::new(Exit::Config, format!("cannot create {}: {why}", out.display()));
    if standard::is_output(out) {
        return Err(refuse("a folder cannot go to standard output. Name one with --out"));
    }
    let out = std::path::absolute(out).map_err(|error| refuse(&error.to_string()))?;
    // Without a trailing slash, a file or link of that name is found too.
    let out: PathBuf = out.components().collect();
    if out.symlink_metadata().is_ok() {
        return Err(refuse(
            "it exists, and may hold the keys of a mesh. Name a new folder with --out",
        ));
    }
    match out.parent().filter(|parent| parent.is_dir()).map(Path::to_owned) {
        Some(parent) => Ok((out, parent)),
        None => Err(refuse("its parent is not a folder. Create the parent first")),
    }
}
