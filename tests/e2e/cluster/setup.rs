//! `meshkit-node setup`, the steps that it prints, and the section on one's own CA.

mod runbooks;
mod site;
mod units;

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use harness::{SOON, operator::runbooks::commands_under, wait_until};

use self::site::{HOSTS, Site, free_ports, names_in};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
#[cfg_attr(missing = "age", ignore = "needs age")]
fn printed_steps_start_three_nodes_that_the_context_can_use() {
    let site = Site::new();
    let printed = site.run(&format!(
        "meshkit-node setup {} --out 'my mesh' {}",
        HOSTS.join(" "),
        free_ports()
    ));
    let _nodes = site.follow(&printed);
    // The context works from any place.
    site.run(
        "mv 'my mesh/operator' safe\nexport MESH_CONTEXT=safe/context.toml\nmesh namespaces create orders --shards 4",
    );
    let etc = site.machines.path().join(HOSTS[0]).join("etc/meshkit");
    assert_eq!(
        names_in(&etc),
        ["backup.jwt", "ca.crt", "jwt.pub", "node.crt", "node.key", "node.toml"]
    );
    assert_eq!(mode(&etc.join("node.key")), 0o600);

    let install = |folder: &str, host: &str, flags: &str| {
        format!("cd 'my mesh'\nscp -r host-{folder} {host}:\nssh -t {host} 'sudo sh host-{folder}/install.sh {flags}'")
    };
    site.run(&install(HOSTS[1], HOSTS[1], ""));
    site.assert_refused(&install(HOSTS[1], HOSTS[0], ""), &["node.toml exists and differs"]);
    site.assert_refused(&install(HOSTS[2], HOSTS[2], "--init"), &["only node 1"]);
    site.sh(&install(HOSTS[0], HOSTS[0], "--init")).expect_code(3).unwrap();
}

#[test]
#[cfg_attr(missing = "age", ignore = "needs age")]
fn second_region_of_a_new_or_a_running_mesh_takes_over_by_itself() {
    let more = ["127.0.0.21", "127.0.0.22", "127.0.0.23", "127.0.0.30"];
    let regions = format!("--passive west={} --witness {}", more[..3].join(","), more[3]);
    for is_running in [false, true] {
        let (site, ports, hosts) = (Site::new(), free_ports(), HOSTS.join(" "));
        let setup = |arguments: &str| site.run(&format!("meshkit-node setup {arguments} {ports}"));
        let mesh = "HOME=$PWD MESH_CONTEXT=meshkit-setup/operator/context.toml mesh";
        let mut processes = if is_running {
            let mut processes = site.follow(&setup(&hosts));
            let existing = format!(
                "{regions} --out more --existing meshkit-setup/host-{}/node.toml",
                HOSTS[1]
            );
            site.run("meshkit-node certs ca --mesh prod --out ca");
            let wrong = format!("meshkit-node setup {existing} --ca ca.crt --ca-key ca.key");
            site.assert_refused(&wrong, &["CA of the running mesh"]);
            let ca = "meshkit-setup/operator/ca";
            let printed = site.run(&format!(
                "meshkit-node setup {existing} --ca {ca}.crt --ca-key {ca}.key"
            ));
            processes.extend(site.follow_on(&more, &printed.replace("     mesh", &format!("     {mesh}")), "west"));
            processes
        } else {
            site.follow_on(
                &[&HOSTS[..], &more].concat(),
                &setup(&format!("{hosts} {regions}")),
                "west",
            )
        };
        let wait_for = |command: &str, expected: &str| {
            let output = || site.sh(&format!("{mesh} {command}"));
            wait_until(2 * SOON, expected, || output().stdout.contains(expected))
                .unwrap_or_else(|error| panic!("{error}\n{:?}", output()));
        };
        site.run(&format!(
            "{mesh} config set replication.auto_failover=10s --reason test --yes"
        ));
        wait_for("replication status", "armed");
        site.run(&format!("sh \"$MACHINES\"/{}/scheduled", more[0]));
        processes.drain(..HOSTS.len());
        wait_for("status -o json", "AUTO_FAILOVER_USED");
        site.run(&format!("{mesh} namespaces create orders --shards 4"));
        wait_for("audit list --actor system:auto-failover", "clusters.promote");
        let raised = site.run(&format!("{mesh} config set presence.lease=60s --reason test --yes"));
        assert!(raised.contains("all services start no shard for 67 s"), "{raised}");
    }
}

#[test]
fn five_hosts_get_valid_private_folders_that_are_never_overwritten() {
    let site = Site::new();
    let setup =
        "meshkit-node setup A.example. b.example 192.0.2.3 2001:DB8::4 '[2001:db8::5]' --mesh shop --cluster eu";
    let printed = site.run(&format!("umask 0\n{setup}"));
    assert!(
        printed.contains("scp -r host-2001_db8__4 '[2001:db8::4]:' && ssh -t 2001:db8::4 "),
        "{printed}"
    );
    assert_eq!(printed.matches("install.sh --init").count(), 1, "{printed}");
    let out = site.path("meshkit-setup");
    let hosts = ["a.example", "b.example", "192.0.2.3", "2001_db8__4", "2001_db8__5"];
    for (node, host) in (1..).zip(hosts) {
        let folder = format!("meshkit-setup/host-{host}");
        let checked = site.sh(&format!("meshkit-node --check-config --config {folder}/node.toml"));
        assert!(
            checked
                .stdout
                .contains(&format!("node {node} of cluster eu of mesh shop")),
            "{checked:?}"
        );
        assert_eq!(checked.stderr, "");
        let keys: Vec<_> = names_in(&site.path(&folder))
            .into_iter()
            .filter(|name| name.ends_with(".key"))
            .collect();
        assert_eq!(keys, ["node.key"]);
        let listen = if node > 3 { "[::]:7401" } else { "0.0.0.0:7401" };
        assert!(site.read(&format!("{folder}/node.toml")).contains(listen));
    }
    assert!(
        printed.contains("KEEP A SECOND COPY OF operator/backup.key"),
        "{printed}"
    );
    assert_eq!(mode(&out), 0o700);
    for folder in names_in(&out).iter().map(|name| out.join(name)) {
        assert_eq!(mode(&folder), 0o700);
        for name in names_in(&folder) {
            let is_secret = name.ends_with(".key") || name.ends_with(".jwt");
            assert_eq!(
                mode(&folder.join(&name)),
                if is_secret { 0o600 } else { 0o644 },
                "{name}"
            );
        }
    }
    let key = site.read("meshkit-setup/operator/ca.key");
    site.assert_refused(setup, &["it exists", "--out"]);
    assert_eq!(site.read("meshkit-setup/operator/ca.key"), key);
    assert_eq!(names_in(site.work.path()), ["meshkit-setup"]);
}

#[test]
fn bad_input_is_refused_with_cause_and_cure_and_leaves_nothing() {
    let site = Site::new();
    site.run(
        "meshkit-node certs ca --mesh m --out ca\n\
         meshkit-node certs client --ca ca.crt --ca-key ca.key --mesh m --name a --out leaf\n\
         openssl req -x509 -key ca.key -subj /CN=ca -addext nameConstraints=permitted\\;DNS:b -out narrow.crt",
    );
    let before = names_in(site.work.path());
    for (arguments, cause, cure) in [
        ("a", "no failure", "meshkit-node dev"),
        ("a b c d", "even number", "three or five"),
        ("a b c d e f g", "three or five", "members invite"),
        ("a b A.", "twice", "its own host"),
        ("::1 127.0.0.1 '[0::1]'", "twice", "its own host"),
        ("a b https://c:7401", "URL", "only its host"),
        ("a b c:7401", "has a port", "--api-port"),
        ("a b '[2001:db8::1]:7401'", "has a port", "--api-port"),
        ("a,b,c", "a list", "its own argument"),
        ("a b root@c", "user name", "only the host"),
        ("a b fe80::1%eth0", "has a zone", "without a zone"),
        ("a b localhost", "each host", "meshkit-node dev"),
        ("a b 127.0.0.1", "loopback", "or for none"),
        ("a b 0.0.0.0", "one machine", "clients reach"),
        ("a b 10.0.0.256", "not a valid IP", "0 to 255"),
        ("a b ../c", "neither", "hyphens"),
        ("a b ''", "neither", "hyphens"),
        ("a b c --mesh Prod", "not a valid mesh id", "a-z"),
        ("a b c --passive w=d,e,f", "without a witness", "--witness"),
        ("a b c --passive d,e,f --witness g", "no cluster", "CLUSTER=HOST"),
        ("a b c --passive main=d,e,f --witness g", "is taken", "its own"),
        ("a b c --passive w=d,e,f --witness a", "twice", "its own host"),
        ("a b c --for-restore .", "required", "--cluster"),
        ("a b c --for-restore no --cluster new", "no/ca.crt", "Each of its hosts"),
        ("a b c --encrypt-backups-to key.txt", "no public key", "age-keygen"),
        ("a b c --api-port 7501", "one port", "--raft-port"),
        ("a b c --out -", "standard output", "--out"),
        ("a b c --out ca.crt/", "it exists", "--out"),
        ("a b c --out no/parent", "parent", "Create"),
        ("a b c --ca ca.crt", "required", "--ca-key"),
        (
            "a b c --ca ca.crt --ca-key leaf.key",
            "cannot use the CA",
            "belongs to the key",
        ),
        ("a b c --ca leaf.crt --ca-key leaf.key", "CA:FALSE", "key of a CA"),
        // This is found only after files were written.
        (
            "b a c --ca narrow.crt --ca-key ca.key",
            "would refuse",
            "intermediate CA",
        ),
    ] {
        site.assert_refused(&format!("meshkit-node setup {arguments}"), &[cause, cure]);
        assert_eq!(names_in(site.work.path()), before, "{arguments}");
    }
}

#[test]
fn key_in_the_file_of_a_given_ca_is_not_copied() {
    let site = Site::new();
    site.run(
        "meshkit-node certs ca --mesh m --out - >both.pem\nmeshkit-node setup a b c --ca both.pem --ca-key both.pem",
    );
    let with_keys = site.run("cd meshkit-setup\ngrep -rl PRIVATE . | sort");
    assert_eq!(
        with_keys,
        "./host-a/node.key\n./host-b/node.key\n./host-c/node.key\n./operator/jwt.key\n"
    );
}

/// Returns the commands under a heading of the section on one's own CA, for one node.
fn own_ca(heading: &str, node: usize) -> String {
    let commands = commands_under("operating/certificates.md#use-your-own-ca", heading);
    let [one, two, three] = HOSTS;
    let host = HOSTS[node - 1];
    let commands = commands
        .join("\n")
        .replace("meshkit-node setup", &format!("meshkit-node setup {}", free_ports()));
    format!("HOST1={one} HOST2={two} HOST3={three} HOST={host} N={node}\n{commands}")
}

/// Verifies a signed trail on the mesh and from a file.
fn verify_audit(site: &Site) {
    let mesh = "MESH_CONTEXT=meshkit-setup/operator/context.toml mesh audit";
    let is_signed = || site.run(&format!("{mesh} verify")).contains("signed through");
    wait_until(SOON, "a signed checkpoint", is_signed).unwrap();
    let offline = site.run(&format!(
        "{mesh} export trail.jsonl\nmesh audit verify --file trail.jsonl --ca meshkit-setup/operator/ca.crt"
    ));
    assert!(offline.contains("signed through"), "{offline}");
}

#[test]
fn setup_signs_with_an_rsa_intermediate_as_the_page_on_own_cas_says() {
    let site = Site::new();
    site.run(&own_ca("Create a CA for the mesh", 1));
    let _nodes = site.follow(&site.run(&own_ca("Let setup sign", 1)));
    verify_audit(&site);
    site.run(&own_ca("Renew with your own CA", 1));
}

#[test]
fn nodes_and_clients_with_rsa_certificates_from_openssl_work_as_the_page_on_own_cas_says() {
    let site = Site::new();
    site.run(&own_ca("Create a CA for the mesh", 1));
    let printed = site.run(&own_ca("Sign elsewhere", 1));
    for (node, host) in (1..).zip(HOSTS) {
        site.run(&own_ca("Issue a node's certificate", node));
        let config = format!("meshkit-setup/host-{host}/node.toml");
        let binding = "[[auth.binding]]\nspiffe = 'spiffe://prod/client/ops'\nscopes = ['mesh.admin']\n";
        fs::write(site.path(&config), site.read(&config) + binding).unwrap();
    }
    site.run(&own_ca("Issue a client's certificate", 1));
    let _nodes = site.follow(&printed);
    verify_audit(&site);

    // Two of the nodes pass the client's chain on to the leader.
    let context: toml::Table = site.read("meshkit-setup/operator/context.toml").parse().unwrap();
    for (index, endpoint) in context["endpoints"].as_array().unwrap().iter().enumerate() {
        for transport in ["h2", "h3"] {
            site.run(&format!(
                "mesh peers register {transport}-{index} --endpoint 127.0.0.1:1 --endpoints {endpoint} \
                 --ca root.crt --cert ops.crt --key ops.key --transport {transport}"
            ));
        }
    }
}
