//! The description of a ready development mesh: `dev.json` for programs, and a few lines for the user.

use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::certs::files::Secrecy;
use crate::commands::printing::{println, shell_word};
use crate::exit::{Exit, Failure};

use super::children::Children;
use super::configs::write;
use super::credentials::{self, Credentials};
use super::detach;
use super::fleet;
use super::layout::Layout;
use super::plan::{self, Plan, Process, Region};
use super::service::Service;

/// `dev.json`.
#[derive(Serialize)]
struct File<'s> {
    mesh: &'s str,
    ca: &'s Path,
    context: &'s Path,
    tokens: &'s std::collections::BTreeMap<&'static str, String>,
    clusters: Vec<FileCluster<'s>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    witness: Option<FileWitness>,
    #[serde(skip_serializing_if = "Option::is_none")]
    service: Option<&'s Service>,
}

#[derive(Serialize)]
struct FileCluster<'s> {
    id: &'s str,
    context: &'s Path,
    nodes: Vec<FileNode>,
}

#[derive(Serialize)]
struct FileNode {
    id: u16,
    raft: String,
    #[serde(flatten)]
    process: FileProcess,
}

#[derive(Serialize)]
struct FileWitness {
    address: String,
    #[serde(flatten)]
    process: FileProcess,
}

#[derive(Serialize)]
struct FileProcess {
    pid: u32,
    api: String,
    config: PathBuf,
    data: PathBuf,
    log: PathBuf,
    /// The program and arguments that start it again.
    command: Vec<String>,
}

/// A mesh that is ready.
pub struct Summary<'s> {
    /// Its regions and witness.
    pub plan: &'s Plan,
    /// Its processes.
    pub children: &'s Children,
    /// The CLI's context file.
    pub context: &'s Path,
    /// Certificates and tokens.
    pub credentials: &'s Credentials,
    /// The simulated peers, if any.
    pub fleet: Option<fleet::Spec>,
}

impl Summary<'_> {
    /// Announces the mesh to programs and to the user.
    pub fn announce(&self, layout: &Layout, is_detached: bool) -> Result<(), Failure> {
        layout.mark_ready()?;
        self.write(layout)?;
        if is_detached {
            self.print("Next");
            self.print_console(layout);
            let file = layout.file(detach::PID_FILE);
            println!(
                "\nThe mesh runs in the background. Stop it with: kill $(cat {})",
                shell_word(&file)
            );
            return write(&file, &format!("{}\n", std::process::id()), Secrecy::Public);
        }
        self.print("In another terminal");
        self.print_console(layout);
        println!("\nCtrl-C here stops everything.");
        Ok(())
    }

    /// Writes `dev.json` atomically. It contains tokens, so only its owner can read it.
    fn write(&self, layout: &Layout) -> Result<(), Failure> {
        let program = plan::program()?.display().to_string();
        let describe = |process: &Process| FileProcess {
            pid: self.children.pid(process),
            api: format!("https://{}", process.address()),
            config: process.file("toml"),
            data: process.data(),
            log: process.file("log"),
            command: [vec![program.clone()], process.arguments()].concat(),
        };
        let clusters = self.plan.regions.iter().map(|region| {
            let nodes = region.nodes.iter().map(|node| FileNode {
                id: node.id,
                raft: node.raft(),
                process: describe(&node.process),
            });
            FileCluster {
                id: &region.cluster,
                context: &region.context,
                nodes: nodes.collect(),
            }
        });
        let file = File {
            mesh: &self.plan.mesh,
            ca: &self.credentials.ca_file,
            context: self.context,
            tokens: &self.credentials.tokens,
            clusters: clusters.collect(),
            witness: self.plan.witness.as_ref().map(|witness| FileWitness {
                address: witness.address(),
                process: describe(witness),
            }),
            service: self.plan.service.as_ref(),
        };
        let text = serde_json::to_string_pretty(&file)
            .map_err(|error| Failure::new(Exit::Failed, format!("dev.json: {error}")))?;
        write(&layout.file("dev.json"), &format!("{text}\n"), Secrecy::Secret)
    }

    /// Prints the running processes and suggested next commands.
    fn print(&self, heading: &str) {
        let Plan {
            mesh,
            regions,
            witness,
            service,
        } = self.plan;
        let Some(first) = regions.first() else { return };
        let (nodes, cluster) = (first.nodes.len(), &first.cluster);
        match regions.len() {
            1 => println!("\nMesh {mesh} is ready: {nodes} nodes in cluster {cluster}.\n"),
            count => println!("\nMesh {mesh} is ready: {count} regions, and {cluster} is active.\n"),
        }
        for node in regions.iter().flat_map(|region| &region.nodes) {
            let (name, pid, address) = (
                &node.process.name,
                self.children.pid(&node.process),
                node.process.address(),
            );
            println!("  {name}  pid {pid:<8}  https://{address}  raft {}", node.raft());
        }
        if let Some(witness) = witness {
            println!(
                "  witness       pid {:<8}  {}",
                self.children.pid(witness),
                witness.address()
            );
        }
        if let Some(fleet::Spec { peers, shards, load }) = self.fleet {
            let namespace = fleet::NAMESPACE;
            let load = load.map_or_else(String::new, |pattern| format!(", under {pattern} load"));
            println!("  {peers} simulated peers serve the {shards} shards of namespace {namespace}{load}");
        }
        match service {
            Some(service) => {
                print_joining(service, heading);
                println!("\nAs the operator:\n");
            }
            None => println!("\n{heading}:\n"),
        }
        println!("  export MESH_CONTEXT={}", shell_word(self.context));
        println!("  mesh status");
        if let Some(Service { name, .. }) = service {
            println!("  mesh peers list");
            println!("  mesh namespaces get {name}");
        }
        match regions.get(1) {
            Some(second) => self.print_failover(first, second),
            None if service.is_some() => {}
            None => self.print_first_steps(first),
        }
    }

    /// Prints the console's address, and the token to sign in with.
    fn print_console(&self, layout: &Layout) {
        let Some(node) = self.plan.regions.first().and_then(|region| region.nodes.first()) else {
            return;
        };
        let token = shell_word(credentials::token_file(layout, "admin"));
        println!("\nIn a browser, which will warn about this mesh's own certificate authority:\n");
        println!("  https://{}/console", node.process.address());
        println!("  Sign in with the token file {token}");
    }

    fn print_failover(&self, active: &Region, passive: &Region) {
        let id = &passive.cluster;
        let pids: Vec<_> = active
            .processes()
            .map(|node| self.children.pid(node).to_string())
            .collect();
        println!("  mesh replication status");
        println!("  mesh clusters promote {id} --confirm {id} --reason 'a first failover' --wait");
        println!("  mesh clusters failback --reason 'and back' --yes --wait");
        println!("  kill -9 {}     # all of {}", pids.join(" "), active.cluster);
        println!("  mesh clusters promote {id} --emergency --dry-run");
    }

    fn print_first_steps(&self, region: &Region) {
        let last = region.processes().last().map_or(0, |node| self.children.pid(node));
        match self.fleet {
            Some(fleet::Spec { load: Some(_), .. }) => {
                println!("  mesh presence list");
                println!("  mesh shards rebalance explain");
                println!("  mesh shards rebalance plan --reason 'a first plan' --yes --wait");
            }
            Some(_) => {
                println!("  mesh shards list --namespace {}", fleet::NAMESPACE);
                println!("  mesh shards locate {} customer-17", fleet::NAMESPACE);
                println!("  mesh peers drain peer-0001 --reason 'a first drain' --yes --wait");
            }
            None => {
                println!("  mesh peers register peer-1 --endpoint 127.0.0.1:9001");
                println!("  mesh peers drain peer-1 --reason 'a first drain' --yes --wait");
            }
        }
        println!("  mesh audit list");
        println!("  kill -9 {last}     # any one node may die; nothing that was acknowledged is lost");
    }
}

/// Prints commands that need only `mesh` and the Python package.
fn print_joining(service: &Service, heading: &str) {
    let Service {
        name, context, shards, ..
    } = service;
    if service.is_elastic() {
        println!("  service {name} has elastic shards, which split and merge with their load");
        println!("  rebalance.mode is auto, so they also move by themselves; the default only proposes moves");
    } else {
        println!("  service {name} has {shards} shards, which get owners as processes join");
    }
    println!("\n{heading}, start your processes or this minimal one:\n");
    println!("  export MESH_CONTEXT={}", shell_word(context));
    println!(r#"  python3 -c 'import meshkit; meshkit.Member.join("{name}", endpoint="127.0.0.1:9001").wait()' &"#);
    println!("  mesh shards locate {name} customer-17");
    println!("\nFor a service without the SDK, see `mesh agent --help`.");
}
