//! `meshkit-node certs renew-all` in one cluster, and the status's list of everything that expires.

use std::fs;

use harness::{
    Mesh, Options, Output, SOON,
    api::{metrics::certificate_expiries, nodes::follower},
    operator::{rotation::rekey, shell::sh_in_dev},
    presets::mesh_of_one,
    wait_until,
};
use serde_json::Value;

fn renew_all(mesh: &Mesh, flags: &str) -> Output {
    let host = &mesh.node(1).unwrap().api;
    let line = format!("meshkit-node certs renew-all --mesh $MESH --endpoints {host} {flags}");
    sh_in_dev(mesh, &line, &[])
}

/// The CA of `dev` ends with its first certificates, so these renewals shorten them.
const OWN_CA: &str = "--ca ca.crt --ca-key ca.key --days 200";

fn sh(mesh: &Mesh, script: &str) -> String {
    sh_in_dev(mesh, script, &[]).ok().unwrap().stdout
}

fn expiry(mesh: &Mesh, node: u64) -> u64 {
    let samples = certificate_expiries(mesh, node, "node");
    samples[0].rsplit(' ').next().unwrap().parse().unwrap()
}

fn restart(mesh: &mut Mesh, node: u64) {
    mesh.kill(node).unwrap();
    mesh.restart(node).unwrap();
    mesh.wait_ready(node, SOON).unwrap();
}

#[test]
fn missed_node_is_named_and_a_second_run_renews_it() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let before = expiry(&mesh, 3);
    mesh.kill(3).unwrap();

    let partial = renew_all(&mesh, OWN_CA).expect_code(1).unwrap();
    let cluster = mesh.info().clusters[0].id.clone();
    assert!(
        partial.stderr.contains(&format!("renewed 2, but missed {cluster}/3")),
        "{partial:?}"
    );
    assert!(expiry(&mesh, 1) < before && expiry(&mesh, 2) < before);

    mesh.restart(3).unwrap();
    mesh.wait_ready(3, SOON).unwrap();
    renew_all(&mesh, OWN_CA).ok().unwrap();
    assert!(expiry(&mesh, 3) < before);
    wait_until(SOON, "five renewals in the trail", || {
        mesh.mesh(["replication", "trail"])
            .stdout
            .matches("certificate.renewed")
            .count()
            >= 5
    })
    .unwrap();
}

#[test]
fn renewal_outlasts_a_restart_and_yields_to_a_later_file() {
    let mut mesh = mesh_of_one();
    renew_all(&mesh, OWN_CA).ok().unwrap();
    let renewed = expiry(&mesh, 1);
    restart(&mut mesh, 1);
    assert_eq!(expiry(&mesh, 1), renewed);

    // Times of signing have whole seconds, so the file is renewed until it is the later one.
    wait_until(SOON, "the certificate of the file", || {
        let shorter = "meshkit-node certs renew --ca ca.crt --ca-key ca.key --cert $CLUSTER/node-1/node.crt --days 100";
        sh(&mesh, shorter);
        restart(&mut mesh, 1);
        expiry(&mesh, 1) < renewed
    })
    .unwrap();

    renew_all(&mesh, OWN_CA).ok().unwrap();
    rekey(&mesh, 1);
    restart(&mut mesh, 1);
    assert!(expiry(&mesh, 1) > renewed + 100 * 86_400);
}

#[test]
fn another_ca_renews_nothing() {
    let mesh = mesh_of_one();
    let before = expiry(&mesh, 1);
    sh(
        &mesh,
        "meshkit-node certs ca --mesh $MESH --out other && cat ca.crt other.crt > both.crt",
    );

    for (flags, why) in [
        ("--ca other.crt --ca-key other.key", "is not signed by an authority"),
        ("--ca both.crt --ca-key other.key", "renewed 0"),
    ] {
        let refused = renew_all(&mesh, flags).expect_code(1).unwrap();
        assert!(refused.stderr.contains(why), "{refused:?}");
    }
    assert_eq!(expiry(&mesh, 1), before);
}

#[test]
fn replaced_key_is_not_renewed() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let recorded_keys = |mesh: &Mesh| {
        mesh.mesh(["replication", "trail"])
            .stdout
            .matches("node.key_recorded")
            .count()
    };
    wait_until(SOON, "the first keys", || recorded_keys(&mesh) == 3).unwrap();
    sh(
        &mesh,
        "mkdir old && cp $CLUSTER/node-3/node.crt $CLUSTER/node-3/node.key old/",
    );
    rekey(&mesh, 3);
    wait_until(SOON, "the new key", || recorded_keys(&mesh) == 4).unwrap();

    mesh.kill(3).unwrap();
    sh(&mesh, "cp old/* $CLUSTER/node-3/");
    mesh.restart(3).unwrap();
    wait_until(SOON, "the refusal", || {
        renew_all(&mesh, OWN_CA).stderr.contains("its key was replaced")
    })
    .unwrap();
    assert!(!mesh.node(3).unwrap().data.join("renewed.crt").exists());
}

#[test]
fn failed_reload_of_a_follower_is_a_finding_until_a_reload_succeeds() {
    let mesh = Mesh::start(Options::default()).unwrap();
    let node = follower(&mesh);
    let key = mesh.node(node).unwrap().config.with_file_name("node.key");
    let whole = fs::read(&key).unwrap();
    let status = || mesh.mesh(["status"]).stdout;

    fs::write(&key, "no key").unwrap();
    let finding = format!("/{node} could not reload `tls`");
    wait_until(SOON, "the finding", || status().contains(&finding)).unwrap();
    assert!(status().contains("degraded"));

    fs::write(&key, whole).unwrap();
    wait_until(SOON, "the end of the finding", || !status().contains(&finding)).unwrap();
}

#[test]
fn list_has_long_lived_tokens_and_shows_a_limited_caller_only_those_of_its_service() {
    let mesh = mesh_of_one();
    for (name, flags) in [
        ("alice", "--subject alice --scope mesh.admin"),
        ("prometheus", "--subject prometheus --scope mesh.read --ttl 90d"),
        ("team", "--subject team --scope mesh.read:service/orders"),
        ("orders", "--service orders"),
        ("billing", "--service billing"),
    ] {
        sh(
            &mesh,
            &format!("meshkit-node certs token --key jwt.key --mesh $MESH {flags} --out {name}.jwt"),
        );
        sh(&mesh, &format!("mesh --token-file {name}.jwt auth can-i --list"));
    }
    let listed_for = |name: &str| -> String {
        let status = sh(&mesh, &format!("mesh --token-file {name}.jwt status -o json"));
        serde_json::from_str::<Value>(&status).unwrap()["credentials"].to_string()
    };

    wait_until(SOON, "the last token", || {
        listed_for("alice").contains("service/billing")
    })
    .unwrap();
    let all = listed_for("alice");
    assert!(all.contains("prometheus") && !all.contains("alice"), "{all}");
    assert!(sh(&mesh, "mesh status -o wide").contains("service/billing"));

    let limited = listed_for("team");
    assert!(
        limited.contains("service/orders") && limited.contains("node_certificate"),
        "{limited}"
    );
    assert!(
        !limited.contains("billing") && !limited.contains("prometheus"),
        "{limited}"
    );
}
