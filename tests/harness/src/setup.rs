//! Certificates, tokens and configuration files, made with the commands that an operator would use.

use std::path::Path;

use crate::error::Doing;
use crate::{DevFile, Error, Node, Programs, Tokens};

/// Subjects and scopes of the tokens, as in `meshkit-node dev`.
const TOKENS: [(&str, &str); 5] = [
    ("dev-reader", "mesh.read"),
    ("dev-observer", "mesh.observe"),
    ("dev-operator", "mesh.operate"),
    ("dev-admin", "mesh.admin"),
    ("dev-admin-2", "mesh.admin"),
];

/// Creates the CA, signing key and tokens of a new mesh in `directory`. The result has no cluster yet.
pub(crate) fn create_credentials(programs: &Programs, mesh: &str, directory: &Path) -> Result<DevFile, Error> {
    let run = |line: &str| programs.run("meshkit-node", line.split(' '), &[], directory).ok();
    run(&format!("certs ca --mesh {mesh} --out ca"))?;
    run("certs jwt-key --out jwt")?;
    let [read, observe, operate, admin, admin2] = TOKENS.map(|(subject, scope)| {
        let line = format!("certs token --key jwt.key --mesh {mesh} --subject {subject} --scope {scope} --out -");
        run(&line).map(|output| output.stdout.trim().to_owned())
    });
    Ok(DevFile {
        mesh: mesh.to_owned(),
        ca: directory.join("ca.crt"),
        context: directory.join("admin.toml"),
        tokens: Tokens {
            read: read?,
            observe: observe?,
            operate: operate?,
            admin: admin?,
            admin2: admin2?,
        },
        clusters: Vec::new(),
    })
}

/// Runs `meshkit-node certs` with `subcommand` and the mesh's CA in `directory`, for the hosts of `addresses`.
pub(crate) fn issue_certificate(
    programs: &Programs,
    mesh: &DevFile,
    subcommand: &str,
    addresses: &[&str],
    directory: &Path,
) -> Result<(), Error> {
    std::fs::create_dir_all(directory).doing(directory.display())?;
    let [ca, key] = [mesh.ca.clone(), mesh.ca.with_extension("key")].map(|path| path.display().to_string());
    let mut arguments = vec!["certs"];
    arguments.extend(subcommand.split(' '));
    arguments.extend(["--ca", &ca, "--ca-key", &key, "--mesh", &mesh.mesh]);
    let mut hosts: Vec<_> = addresses
        .iter()
        .filter_map(|address| address.split(':').next())
        .collect();
    hosts.dedup();
    arguments.extend(hosts.into_iter().flat_map(|host| ["--host", host]));
    programs.run("meshkit-node", arguments, &[], directory).ok().map(drop)
}

/// Writes a node's certificate and configuration. `members` are the first members of its cluster, if it is one of them.
pub(crate) fn write_node_files(
    programs: &Programs,
    mesh: &DevFile,
    cluster: &str,
    node: &Node,
    members: &[Node],
) -> Result<(), Error> {
    let (id, api, raft) = (node.id, node.address(), node.raft.as_str());
    let subcommand = format!("node --cluster {cluster} --node {id} --out node");
    issue_certificate(
        programs,
        mesh,
        &subcommand,
        &[api, raft],
        &node.config.with_file_name(""),
    )?;
    let members = members.iter().map(|member| {
        let (id, api, raft) = (member.id, member.address(), &member.raft);
        format!("[[mesh.members]]\nid = {id}\nraft = {raft:?}\napi = {api:?}\n\n")
    });
    let text = format!(
        "[node]\nid = {id}\ndata_dir = {data:?}\n\n[mesh]\nid = {name:?}\ncluster = {cluster:?}\n\n{members}\
         [api]\nlisten = {api_listen:?}\nadvertise = {api:?}\n\n\
         [raft]\nlisten = {raft_listen:?}\nadvertise = {raft:?}\n\n\
         [storage]\nballast_bytes = 4194304\n\n\
         [tls]\nca_file = {ca:?}\ncert_file = \"node.crt\"\nkey_file = \"node.key\"\n\n\
         [auth]\nkey_files = [{keys:?}]\n",
        api_listen = listen_address(api),
        raft_listen = listen_address(raft),
        data = node.data,
        name = mesh.mesh,
        members = members.collect::<String>(),
        ca = mesh.ca,
        keys = mesh.ca.with_file_name("jwt.pub"),
    );
    std::fs::write(&node.config, text).doing(node.config.display())
}

/// Returns the address to listen on for an advertised one: itself, or all interfaces if it has a host name.
pub(crate) fn listen_address(advertised: &str) -> String {
    match advertised.rsplit_once(':') {
        Some((_, port)) if advertised.parse::<std::net::SocketAddr>().is_err() => format!("0.0.0.0:{port}"),
        Some(_) | None => advertised.to_owned(),
    }
}

/// Sets `replication.follow` in a node's configuration.
pub(crate) fn set_follow(node: &Node, addresses: &[String]) -> Result<(), Error> {
    let text = std::fs::read_to_string(&node.config).doing(node.config.display())?;
    let kept: Vec<_> = text.lines().filter(|line| !line.starts_with("follow = ")).collect();
    let kept = kept.join("\n");
    let (before, after) = kept.split_once("\n[replication]").unwrap_or((&kept, ""));
    let text = format!("{before}\n[replication]\nfollow = {addresses:?}{after}\n");
    std::fs::write(&node.config, text).doing(node.config.display())
}
