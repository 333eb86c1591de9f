//! The steps that remain for the operator. Commands are indented by five spaces, and can be pasted.

use std::path::Path;

use api_input::validity;

use super::host::Host;
use super::plan::Plan;
use super::{BACKUP_KEY, OPERATOR, Options};
use crate::commands::printing::shell_word;

const NEXT_COMMAND: &str = "\n     ";

/// Returns the steps for the folder `out`. The nodes' certificates expire at `expiry_s`.
pub fn text(out: &Path, options: &Options, plan: &Plan, expiry_s: u64) -> String {
    let Plan {
        mesh,
        api_port,
        raft_port,
        ..
    } = plan;
    let folder = shell_word(out);
    let expiry = validity::date(expiry_s);
    let start = start_step(&folder, options, plan);
    let check = check_step(out, options, plan);
    format!(
        "\
Wrote the files of mesh {mesh} to {folder}. These steps remain:

1. Install MeshKit and age on each host. Open port {api_port} (TCP and UDP) to clients and between all hosts,
   and port {raft_port} (TCP) between the hosts of a cluster.

2. {start}

3. {check}

4. {}

The nodes' certificates expire on {expiry}: renew them before that, as `mesh manual operating/routine` says.",
        last_step(options, plan)
    )
}

fn start_step(folder: &str, options: &Options, plan: &Plan) -> String {
    let mut commands = vec![format!("cd {folder}")];
    for cluster in &plan.clusters {
        for (&node, host) in &cluster.hosts {
            commands.push(if node != 1 || !cluster.is_new {
                install_command(host, "")
            } else if options.for_restore.is_some() {
                restore_command(host, &cluster.id, options)
            } else {
                install_command(host, " --init")
            });
        }
    }
    commands.extend(plan.witness.iter().map(|host| install_command(host, "")));

    let advice = if options.for_restore.is_some() {
        " Make sure that the old cluster is stopped, and put the backup into this folder as mesh.backup."
    } else if options.node.is_empty() {
        " --init creates a cluster: never use it again, even after a lost disk."
    } else {
        ""
    };
    format!(
        "Start the nodes.{advice}\n{NEXT_COMMAND}{}",
        commands.join(NEXT_COMMAND)
    )
}

fn check_step(out: &Path, options: &Options, plan: &Plan) -> String {
    let file = |name: &str| shell_word(out.join(OPERATOR).join(name));
    let context = match plan.existing {
        Some(_) => String::new(),
        None => format!("export MESH_CONTEXT={}{NEXT_COMMAND}", file("context.toml")),
    };
    if !options.node.is_empty() {
        return format!(
            "Add each new node as an administrator, and promote it once it has caught up. A node that has only moved\n   \
             needs `mesh manual quorum#recover-a-lost-quorum` instead.\n{NEXT_COMMAND}{}",
            membership_commands(plan).join(NEXT_COMMAND)
        );
    }
    if plan.clusters.len() == 1 {
        return format!("Check the mesh.\n{NEXT_COMMAND}{context}mesh status");
    }
    format!(
        "Connect the regions, as an administrator. They are ready when the status says that they can take over.\n\n     \
         {context}mesh apply -f {} --keep-omitted --reason 'connect the regions' --yes\n     \
         mesh replication status\n\n   \
         For a failover without an operator, run `mesh config set replication.auto_failover=30s`.",
        file("regions.yaml")
    )
}

fn membership_commands(plan: &Plan) -> Vec<String> {
    let mut commands = Vec::new();
    for (node, host) in &plan.clusters[0].hosts {
        let api = shell_word(host.with_port(plan.api_port));
        let raft = shell_word(host.with_port(plan.raft_port));
        commands.push(format!(
            "mesh members add {node} --api {api} --raft {raft} --reason 'new host'"
        ));
        commands.push(format!("mesh members promote {node} --reason 'caught up'"));
    }
    commands
}

fn last_step(options: &Options, plan: &Plan) -> String {
    let mut lines = Vec::new();
    if let Some(config) = &plan.existing {
        lines.push("Add the new nodes to the endpoints of your clients, so that they can start while others are down.");
        if !config.attestation.authority_files.0.is_empty() {
            lines.push(
                "This mesh demands attestation: before step 2, give each folder a statement and `[attestation]`.",
            );
        }
        if config.backup.directory.is_none() {
            lines.push("Like the existing node, the new ones save no backups. See `mesh manual operating/backups`.");
        }
        return lines.join("\n   ");
    }

    lines.push(match options.ca {
        Some(_) => "Back up the folder operator. jwt.key in it issues credentials, so keep it off the hosts.",
        None => "Back up the folder operator. ca.key and jwt.key in it issue credentials, so keep them off the hosts.",
    });
    lines.push("Each host saves backups and the audit archive in /var/backups/meshkit. Copy them to another site.");
    lines.push(match options.encrypt_backups_to.is_empty() {
        true => "KEEP A SECOND COPY OF operator/backup.key: without it, no backup and no archived record can be read.",
        false => "They are encrypted to the keys that you gave. Without a private key, none of them can be read.",
    });
    if options.for_restore.is_some() && options.old_backup_key().is_none() {
        lines.push(
            "The old folder has no backup.key. If mesh.backup is encrypted, decrypt it with `age` before step 2.",
        );
    }
    lines.extend(warning_about_old_credentials(options));
    lines.join("\n   ")
}

/// Warns an operator who is about to restore a mesh whose clients would not work as before.
fn warning_about_old_credentials(options: &Options) -> Option<&'static str> {
    match (&options.for_restore, &options.ca) {
        (Some(old), None) if !old.join("ca.key").exists() => {
            Some("WARNING: the old folder has no ca.key, so the CA is new. Give every client the new operator/ca.crt.")
        }
        (None, Some(ca)) if ca.with_file_name("jwt.pub").exists() => Some(
            "WARNING: the nodes refuse the tokens of the jwt.pub beside your CA. To restore that mesh, repeat `setup` \
             with --for-restore.",
        ),
        _ => None,
    }
}

fn install_command(host: &Host, flags: &str) -> String {
    let folder = host.folder();
    copy_and_install(host, &folder, flags)
}

fn restore_command(host: &Host, cluster: &str, options: &Options) -> String {
    let mut files = format!("{} mesh.backup", host.folder());
    let mut flags = format!(" --restore mesh.backup --confirm {cluster}");
    if options.old_backup_key().is_some() {
        files.push_str(&format!(" {OPERATOR}/{BACKUP_KEY}"));
        flags.push_str(&format!(" --identity {BACKUP_KEY}"));
    }
    copy_and_install(host, &files, &flags)
}

/// Returns the command that copies `files` to the host, runs its `install.sh` with `flags`, and deletes the copies.
fn copy_and_install(host: &Host, files: &str, flags: &str) -> String {
    let home = shell_word(format!("{}:", host.bracketed()));
    let script = format!("{}/install.sh{flags}", host.folder());
    let copies = files.replace(&format!("{OPERATOR}/"), "");
    format!(
        "scp -r {files} {home} && ssh -t {} 'sudo sh {script} && rm -r {copies}'",
        host.plain()
    )
}
