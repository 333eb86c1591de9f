//! The configuration files of a development mesh: nodes, witness, and contexts for the CLI.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use crate::certs::files::{self, Secrecy};
use crate::commands::context;
use crate::config::sections::{Member, Tls};
use crate::config::value::{Paths, Tables, Texts};
use crate::config::{Config, print};
use crate::exit::{Exit, Failure};
use crate::machine::directory::DataDirectory;

use super::credentials;
use super::layout::Layout;
use super::plan::{DevNode, Plan, Process, Region};

/// Writes a file atomically.
pub fn write(path: &Path, text: &str, secrecy: Secrecy) -> Result<(), Failure> {
    files::replace(path, text.as_bytes(), secrecy)
        .map_err(|error| Failure::new(Exit::Directory, format!("cannot write {}: {error}", path.display())))
}

/// Writes all files. Returns the context that names every node.
pub fn write_all(layout: &Layout, plan: &Plan) -> Result<PathBuf, Failure> {
    for (index, region) in plan.regions.iter().enumerate() {
        // The first region initializes the mesh, and the others follow it.
        let sources = plan
            .regions
            .iter()
            .filter(|other| index > 0 && other.cluster != region.cluster);
        let follow: Vec<_> = sources.flat_map(Region::addresses).collect();
        for node in &region.nodes {
            write_node(layout, &plan.mesh, region, node, &follow)?;
        }
        write_context(layout, &region.context, "admin", region.addresses())?;
    }
    if let Some(witness) = &plan.witness {
        write_witness(layout, &plan.mesh, witness)?;
    }
    let context = layout.file("context.toml");
    let addresses = || plan.regions.iter().flat_map(Region::addresses);
    write_context(layout, &context, "admin", addresses())?;
    if let Some(service) = &plan.service {
        write_context(layout, &service.context, &service.name, addresses())?;
    }
    Ok(context)
}

/// Writes a node's configuration. Node 1 becomes the founder of its cluster.
fn write_node(layout: &Layout, mesh: &str, region: &Region, node: &DevNode, follow: &[String]) -> Result<(), Failure> {
    let members = region.nodes.iter().map(|node| Member {
        id: node.id.into(),
        raft: node.raft(),
        api: node.process.address(),
    });
    let mut config = Config::default();
    config.node.id = node.id.into();
    config.node.data_dir = node.process.data();
    config.mesh.id = mesh.to_owned();
    config.mesh.cluster = region.cluster.clone();
    config.mesh.members = Tables(members.collect());
    config.api.listen = SocketAddr::from((Ipv4Addr::LOCALHOST, node.process.port));
    config.raft.listen = SocketAddr::from((Ipv4Addr::LOCALHOST, node.raft_port));
    // Several nodes share this disk and their data is disposable, so a small ballast is enough.
    config.storage.ballast_bytes = 4 << 20;
    config.tls.ca_file = layout.file("ca.crt");
    config.tls.cert_file = node.process.file("crt");
    config.tls.key_file = node.process.file("key");
    config.auth.key_files = Paths(vec![layout.file("jwt.pub")]);
    config.replication.follow = Texts(follow.to_vec());
    let text = format!(
        "# Node {} of a development mesh. `meshkit-node --config` with this file starts it by hand.\n\n{}",
        node.id,
        print::minimal(&config)
    );
    write(&node.process.file("toml"), &text, Secrecy::Public)?;
    if node.id == 1 {
        DataDirectory::init(&config)?;
    }
    Ok(())
}

fn write_witness(layout: &Layout, mesh: &str, witness: &Process) -> Result<(), Failure> {
    let tls = Tls {
        ca_file: layout.file("ca.crt"),
        cert_file: witness.file("crt"),
        key_file: witness.file("key"),
        ..Tls::default()
    };
    let text = print::witness(mesh, &witness.address(), &witness.data(), &tls);
    write(&witness.file("toml"), &text, Secrecy::Public)
}

/// Writes a context that uses the token of this name.
fn write_context(
    layout: &Layout,
    path: &Path,
    token: &str,
    addresses: impl Iterator<Item = String>,
) -> Result<(), Failure> {
    let text = context::text(
        addresses,
        &layout.file("ca.crt"),
        &credentials::token_file(layout, token),
    );
    write(path, &text, Secrecy::Public)
}
