//! The steps that remain for the operator. Commands are indented by five spaces, and can be pasted.

use std::path::Path;

use api_input::validity;

use super::contents::TOKEN_DAYS;
use super::host::Host;
use super::plan::Plan;
use super::{OPERATOR, Options};
use crate::commands::printing::shell_word;

/// Returns the steps for the folder `out`. The nodes' certificates expire at `expiry_s`.
pub fn text(out: &Path, options: &Options, plan: &Plan, expiry_s: u64) -> String {
    let Plan {
        api_port, raft_port, ..
    } = plan;
    let nodes = plan.clusters.iter().flat_map(|cluster| (1..).zip(&cluster.hosts));
    let hosts = nodes.chain(plan.witness.iter().map(|host| (0, host)));
    let installs = Vec::from_iter(hosts.map(|(node, host)| install_command(host, node == 1))).join("\n     ");
    let (mesh, folder, expiry) = (&plan.mesh, shell_word(out), validity::date(expiry_s));
    let file = |name: &str| shell_word(out.join(OPERATOR).join(name));
    let context = match plan.existing {
        Some(_) => String::new(),
        None => format!("export MESH_CONTEXT={}\n     ", file("context.toml")),
    };
    let check = match plan.clusters.len() {
        1 => format!("Check the mesh.\n\n     {context}mesh status"),
        _ => format!(
            "Connect the regions, as an administrator. They are ready when the status says that they can take over.\n\n     \
             {context}mesh apply -f {} --keep-omitted --reason 'connect the regions' --yes\n     \
             mesh replication status\n\n   \
             For a failover without an operator, run `mesh config set replication.auto_failover=30s`.",
            file("regions.yaml")
        ),
    };
    format!(
        "\
Wrote the files of mesh {mesh} to {folder}. These steps remain:

1. Install MeshKit on each host. Open port {api_port} (TCP and UDP) to clients and between all hosts,
   and port {raft_port} (TCP) between the hosts of a cluster.

2. Start the nodes. --init creates a cluster: never use it again, even after a lost disk.

     cd {folder}
     {installs}

3. {check}

4. {}

The nodes' certificates expire on {expiry}: renew them with `meshkit-node certs renew`.",
        last_step(options, plan)
    )
}

fn last_step(options: &Options, plan: &Plan) -> String {
    let keys = match (&plan.existing, &options.ca) {
        (Some(config), _) => {
            let attest =
                "\n   This mesh demands attestation: before step 2, give each folder a statement and `[attestation]`.";
            return format!(
                "Add the new nodes to the endpoints of your clients, so that they can start while {} is down.{}",
                config.mesh.cluster,
                if config.attestation.authority_files.0.is_empty() {
                    ""
                } else {
                    attest
                }
            );
        }
        (None, Some(_)) => "jwt.key in it issues credentials, so keep it off the hosts",
        (None, None) => "ca.key and jwt.key in it issue credentials, so keep them off the hosts",
    };
    format!(
        "Back up the folder {OPERATOR}. {keys}.\n   \
         The context's token lasts {TOKEN_DAYS} days: issue others with `meshkit-node certs token`."
    )
}

fn install_command(host: &Host, is_founder: bool) -> String {
    let (folder, name) = (host.folder(), host.plain());
    let home = shell_word(format!("{}:", host.bracketed()));
    let init = if is_founder { " --init" } else { "" };
    format!("scp -r {folder} {home} && ssh -t {name} 'sudo sh {folder}/install.sh{init} && rm -r {folder}'")
}
