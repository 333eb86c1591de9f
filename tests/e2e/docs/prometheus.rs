//! The token command and the scrape configuration in `deploy/prometheus/README.md` work against real nodes.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use harness::{Mesh, Options, Running, SOON, free_addresses, root, third_party::output_of, wait_until};

use super::promtool::{promtool, remedy};

/// Returns the page's first code block in this language.
fn printed(language: &str) -> String {
    let page = fs::read_to_string(root().join("deploy/prometheus/README.md")).unwrap();
    let (_, rest) = page.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0.to_owned()
}

/// Follows the page with `etc` for `/etc/prometheus`, and returns the configuration with this mesh's nodes as targets.
fn install(mesh: &Mesh, etc: &Path) -> String {
    let files = etc.join("meshkit");
    fs::create_dir_all(&files).unwrap();
    let keys = mesh.info().ca.parent().unwrap();
    let command = printed("sh").replace("--mesh prod", &format!("--mesh {}", mesh.info().mesh));
    let mut words = command.split_whitespace();
    let program = words.next().unwrap();
    mesh.programs().run(program, words, &[], keys).ok().unwrap();
    for name in ["prometheus.jwt", "ca.crt"] {
        fs::copy(keys.join(name), files.join(name)).unwrap();
    }
    for rules in fs::read_dir(root().join("deploy/prometheus/rules")).unwrap() {
        let rules = rules.unwrap();
        fs::copy(rules.path(), files.join(rules.file_name())).unwrap();
    }
    let mut config = printed("yaml").replace("/etc/prometheus", etc.to_str().unwrap());
    for id in mesh.ids() {
        let target = format!("node-{id}.us-east.example.com:7401");
        config = config.replace(&target, mesh.node(id).unwrap().address());
    }
    // This mesh has no second cluster, which is the last group of targets.
    config.truncate(config.rfind("      - labels:").unwrap());
    assert!(!config.contains("example.com"), "{config}");
    config
}

fn curl(arguments: &[&str]) -> Result<String, String> {
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--fail", "--noproxy", "*", "--max-time", "10"]);
    let output = output_of(curl.args(arguments), "install curl");
    if output.status.success() {
        Ok(String::from_utf8(output.stdout).unwrap())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

/// Sends the request that the configuration describes to one node.
fn scrape(config: &str, address: &str) -> Result<String, String> {
    let setting = |key: &str| config.lines().find_map(|line| line.trim().strip_prefix(key));
    let token = fs::read_to_string(setting("credentials_file: ").unwrap()).unwrap();
    let header = format!("Authorization: Bearer {}", token.trim());
    let scheme = setting("scheme: ").unwrap_or("http");
    let url = format!(
        "{scheme}://{address}{}",
        setting("metrics_path: ").unwrap_or("/metrics")
    );
    curl(&["--cacert", setting("ca_file: ").unwrap(), "-H", &header, &url])
}

#[test]
#[cfg_attr(missing = "promtool", ignore = "needs promtool")]
fn promtool_accepts_the_printed_scrape_configuration() {
    let mesh = Mesh::start(Options::default()).unwrap();
    promtool(["check", "config"], &install(&mesh, &mesh.scratch().join("prometheus")));
}

#[test]
#[cfg_attr(missing = "prometheus", ignore = "needs prometheus")]
fn prometheus_scrapes_every_node_with_the_printed_configuration() {
    let mesh = Mesh::start(Options::default()).unwrap();
    let etc = mesh.scratch().join("prometheus");
    let config = install(&mesh, &etc);
    fs::write(etc.join("prometheus.yml"), config.replace("15s", "1s")).unwrap();
    let [address, _] = free_addresses().unwrap();
    let mut command = Command::new("prometheus");
    command.current_dir(&etc).stdin(Stdio::null());
    command.args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        "--log.level=warn",
    ]);
    command.args(["--web.listen-address", &address]);
    let _server = Running::start_needed("prometheus", command)
        .unwrap_or_else(|error| panic!("{error}; {}", remedy("prometheus")));
    let url = format!("http://{address}/api/v1/query");
    let query = r#"query=count(meshkit_raft_voters{job="prod", node_cluster="us-east"})"#;
    wait_until(SOON, "Prometheus to scrape three nodes", || {
        curl(&["--data-urlencode", query, &url]).is_ok_and(|body| body.contains(r#","3"]"#))
    })
    .unwrap();
}

#[test]
fn printed_scrape_configuration_works_with_and_without_quorum() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let config = install(&mesh, &mesh.scratch().join("prometheus"));
    for id in mesh.ids() {
        let text = scrape(&config, mesh.node(id).unwrap().address()).unwrap();
        assert!(text.contains("\nmeshkit_raft_voters "), "{text}");
    }

    // `MeshKitQuorumLost` depends on this sample from the surviving node.
    mesh.kill(2).unwrap();
    mesh.kill(3).unwrap();
    wait_until(SOON, "node 1 to report that it reaches only itself", || {
        let text = scrape(&config, mesh.node(1).unwrap().address()).unwrap();
        text.contains("\nmeshkit_raft_voters_reachable 1\n")
    })
    .unwrap();
    mesh.stop().unwrap();
}
