//! The link between regions: transports, identities, attestation, the witness's process, and the sample configurations.

use std::{
    ffi::OsStr,
    fs,
    net::{TcpListener, UdpSocket},
    path::Path,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use harness::{
    RegionOptions, Regions, SOON, Site,
    api::{
        clients::tls,
        records::unique,
        wire::{Caller, Tls, Wire},
    },
    operator::shell::shell,
    presets::mesh_of_one,
    root, wait_until,
};
use rustix::process::Signal;

/// Starts one-node regions that notice changed files quickly. A witness comes with lease fencing.
fn start(regions: usize, witness: bool) -> Regions {
    let environment = vec![("MESHKIT_TLS__RELOAD_INTERVAL_MS".to_owned(), "50".to_owned())];
    Regions::start(RegionOptions {
        regions,
        nodes: 1,
        witness,
        lease: witness,
        environment,
    })
    .unwrap()
}

/// Runs a command line in the directory that has the CA.
fn run(regions: &Regions, line: &str) {
    shell(regions.region(0), line).ok().unwrap();
}

/// Waits until a region's replication status, as compact JSON, contains `text`.
#[track_caller]
fn shows(regions: &Regions, region: usize, text: &str) {
    let mut last = String::new();
    let shown = wait_until(SOON, text, || {
        last = regions
            .status(region)
            .map_or_else(|error| error.to_string(), |status| status.to_string());
        last.contains(text)
    });
    assert!(shown.is_ok(), "region {region} does not show {text:?}: {last}");
}

fn write(regions: &Regions) -> String {
    let peer = unique("peer");
    regions
        .mesh(
            0,
            [
                "peers",
                "register",
                &peer,
                "--endpoint",
                "127.0.0.1:9001",
                "--request-timeout",
                "30s",
            ],
        )
        .ok()
        .unwrap();
    peer
}

fn passive_has(regions: &Regions, peer: &str) -> bool {
    regions
        .mesh(
            1,
            ["peers", "get", peer, "--in-cluster", "dev-2", "--consistency", "local"],
        )
        .success()
}

#[track_caller]
fn replicates(regions: &Regions) {
    let peer = write(regions);
    wait_until(SOON, "a write to reach the passive", || passive_has(regions, &peer)).unwrap();
}

fn append(file: &Path, text: &str) {
    fs::write(file, fs::read_to_string(file).unwrap() + text).unwrap();
}

/// Replaces a certificate by one for the same key that expires in a few seconds. `certs` counts in days.
fn expire_soon(regions: &Regions, certificate: &Path, uri: &str) {
    let key = |file: &Path| rcgen::KeyPair::from_pem(&fs::read_to_string(file.with_extension("key")).unwrap()).unwrap();
    let ca = &regions.region(0).info().ca;
    let issuer = rcgen::Issuer::from_ca_cert_pem(&fs::read_to_string(ca).unwrap(), key(ca)).unwrap();
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params
        .subject_alt_names
        .push(rcgen::SanType::URI(uri.try_into().unwrap()));
    let now = rcgen::date_time_ymd(1970, 1, 1) + SystemTime::UNIX_EPOCH.elapsed().unwrap();
    (params.not_before, params.not_after) = (now - Duration::from_secs(60), now + Duration::from_secs(8));
    fs::write(certificate, params.signed_by(&key(certificate), &issuer).unwrap().pem()).unwrap();
}

#[test]
fn link_uses_http3_and_falls_back_to_http2_while_udp_is_dropped() {
    let mut regions = start(2, false);
    shows(&regions, 1, r#""transport":"h3""#);
    replicates(&regions);

    regions.kill(0).unwrap();
    // This socket swallows datagrams without an error, as a firewall does.
    let firewall = UdpSocket::bind(regions.nodes(0)[0].address()).unwrap();
    regions
        .region_mut(0)
        .restart_with(1, &[("MESHKIT_API__HTTP3", OsStr::new("false"))])
        .unwrap();
    wait_until(SOON, "the restarted node", || {
        regions.mesh(0, ["peers", "list"]).success()
    })
    .unwrap();
    replicates(&regions);
    shows(&regions, 1, r#""transport":"h2""#);

    drop(firewall);
    regions.kill(0).unwrap();
    regions.restart(0).unwrap();
    shows(&regions, 1, r#""transport":"h3""#);
}

#[test]
fn attestation_needs_an_unexpired_statement_of_the_authority_for_this_identity_and_key() {
    let mut regions = start(2, false);
    let [active, passive] = [0, 1].map(|region| regions.nodes(region)[0].config.clone());
    let [active_cert, passive_cert] =
        [&active, &passive].map(|config| config.with_extension("crt").display().to_string());
    let directory = regions.region(0).scratch().display().to_string();
    run(&regions, "meshkit-node certs jwt-key --out authority");
    run(
        &regions,
        "meshkit-node certs node --ca ca.crt --ca-key ca.key --mesh dev --cluster dev-2 --node 1 \
             --host 127.0.0.1 --out twin",
    );
    let attest = |regions: &Regions, key: &str, cert: &str, ttl: &str| {
        run(
            regions,
            &format!("meshkit-node certs attest --key {key}.key --cert {cert} --ttl {ttl} --out statement --force"),
        );
    };
    // Only the active region requires a statement: as the server of the stream, and as the client of its probes.
    append(
        &active,
        &format!("\n[attestation]\nauthority_files = [\"{directory}/authority.pub\"]\n"),
    );
    regions.signal(0, Signal::HUP).unwrap();
    let refusal =
        |why: &str| format!("refuses this node: the attestation statement of spiffe://dev/cluster/dev-2/node/1 {why}");
    shows(&regions, 1, &refusal("is missing"));
    let withheld = write(&regions);

    attest(&regions, "jwt", &passive_cert, "1h");
    append(
        &passive,
        &format!("\n[attestation]\nstatement_file = \"{directory}/statement\"\n"),
    );
    regions.signal(1, Signal::HUP).unwrap();
    shows(&regions, 1, &refusal("is not signed by an authority"));
    for (cert, why) in [
        (active_cert.as_str(), "is for another identity"),
        ("twin.crt", "is for another key"),
    ] {
        attest(&regions, "authority", cert, "1h");
        shows(&regions, 1, &refusal(why));
    }
    assert!(!passive_has(&regions, &withheld));

    attest(&regions, "authority", &passive_cert, "1h");
    replicates(&regions);
    attest(&regions, "authority", &passive_cert, "2s");
    shows(&regions, 1, &refusal("has expired"));
    let status = regions.mesh(1, ["status", "-o", "json"]).stdout;
    assert!(status.contains("the attestation statement has expired"), "{status}");

    // The calling side checks too.
    attest(&regions, "authority", &passive_cert, "1h");
    append(
        &passive,
        &format!("authority_files = [\"{directory}/authority.pub\"]\n"),
    );
    regions.signal(1, Signal::HUP).unwrap();
    shows(&regions, 1, "statement of spiffe://dev/cluster/dev-1/node/1 is missing");
}

#[test]
fn far_side_of_another_mesh_is_refused_by_name() {
    let mut regions = start(1, false);
    regions.prepare_region(1).unwrap();
    let out = regions.nodes(1)[0].config.with_extension("").display().to_string();
    run(
        &regions,
        &format!(
            "meshkit-node certs node --ca ca.crt --ca-key ca.key --mesh other --cluster dev-2 --node 1 \
             --host 127.0.0.1 --out {out} --force"
        ),
    );
    let token = regions.region(1).scratch().join("admin.jwt").display().to_string();
    run(
        &regions,
        &format!(
            "meshkit-node certs token --key jwt.key --mesh other --subject a --scope mesh.admin --out {token} --force"
        ),
    );
    let config = format!("{out}.toml");
    fs::write(
        &config,
        fs::read_to_string(&config)
            .unwrap()
            .replace("id = \"dev\"", "id = \"other\""),
    )
    .unwrap();
    regions.wipe(1).unwrap();
    regions.restart(1).unwrap();
    shows(&regions, 1, "it belongs to mesh dev, not to mesh other");

    // A node is not taken for the witness, and the wrong address does not stop writes.
    regions.set_lease(true).unwrap();
    run(
        &regions,
        &format!(
            "mesh config set replication.witness={} --reason test --yes",
            regions.nodes(0)[0].address()
        ),
    );
    shows(&regions, 0, "not the witness of mesh dev");
    write(&regions);
}

#[test]
fn node_is_told_that_the_far_side_does_not_trust_its_authority() {
    let mut regions = start(1, false);
    regions.prepare_region(1).unwrap();
    let out = regions.nodes(1)[0].config.with_extension("").display().to_string();
    run(
        &regions,
        "meshkit-node certs ca --mesh dev --out new; cat ca.crt new.crt > both.crt",
    );
    run(
        &regions,
        &format!(
            "meshkit-node certs node --ca new.crt --ca-key new.key --mesh dev --cluster dev-2 --node 1 \
             --host 127.0.0.1 --out {out} --force"
        ),
    );
    let context = regions.region(1).context("admin").display().to_string();
    run(&regions, &format!("sed -i s/ca.crt/both.crt/ {out}.toml {context}"));
    regions.restart(1).unwrap();
    shows(&regions, 1, "refuses this node's certificate");
}

#[test]
fn expired_certificates_end_open_links_until_they_are_renewed() {
    let mut regions = start(2, true);
    let witness = regions.witness().unwrap().config.with_extension("crt");
    let active = regions.nodes(0)[0].config.with_extension("crt");
    let identities = [
        (&witness, "spiffe://dev/witness"),
        (&active, "spiffe://dev/cluster/dev-1/node/1"),
    ];
    for ((file, uri), site) in identities.into_iter().zip([Site::Witness, Site::Region(0)]) {
        // Open connections keep the certificate of their handshake, hence the restart.
        regions.kill(site).unwrap();
        expire_soon(&regions, file, uri);
        regions.restart(site).unwrap();
    }
    for (_, uri) in identities {
        shows(&regions, 1, &format!("the certificate of {uri} has expired"));
    }
    for (file, _) in identities {
        let stem = file.with_extension("").display().to_string();
        run(
            &regions,
            &format!("meshkit-node certs renew --ca ca.crt --ca-key ca.key --cert {stem}.crt --key {stem}.key"),
        );
    }
    regions.wait_ready(0).unwrap();
    replicates(&regions);
    let health = Caller::new(
        &format!("https://{}", regions.witness().unwrap().address),
        Wire::H1,
        tls(regions.region(0)),
    );
    wait_until(SOON, "the witness's renewed certificate", || {
        health.bytes("/healthz").is_ok_and(|response| response.status == 200)
    })
    .unwrap();
}

#[test]
fn only_node_certificates_of_the_mesh_may_call_on_the_link() {
    let regions = start(1, true);
    let mesh = regions.region(0);
    let read = |name: &str| fs::read(mesh.scratch().join(name)).unwrap();
    let witness = format!("https://{}", regions.witness().unwrap().address);
    let greet = |tls: Tls| {
        [&regions.nodes(0)[0].api, &witness].map(|endpoint| {
            let caller = Caller::new(endpoint, Wire::Grpc, tls.clone()).bearer(&mesh.info().tokens.admin);
            caller
                .grpc_raw(proto::link::PATH, Bytes::new())
                .header("grpc-status")
                .to_owned()
        })
    };
    // UNAUTHENTICATED from a node, PERMISSION_DENIED from the witness.
    let refused = ["16", "7"];
    assert_eq!(greet(tls(mesh)), refused);
    for (kind, expected) in [
        ("node --mesh dev --cluster dev-2 --node 1 --host 127.0.0.1", ["0", "0"]),
        ("node --mesh other --cluster dev-2 --node 1 --host 127.0.0.1", refused),
        ("client --mesh dev --name ops", refused),
        ("client --mesh dev --peer p1", refused),
        ("witness --mesh dev --host 127.0.0.1", refused),
    ] {
        run(
            &regions,
            &format!("meshkit-node certs {kind} --ca ca.crt --ca-key ca.key --out caller --force"),
        );
        let tls = Tls::new(&read("ca.crt"), Some((&read("caller.crt"), &read("caller.key"))));
        assert_eq!(greet(tls), expected, "{kind}");
    }
}

#[test]
fn witness_refuses_a_locked_directory_damaged_state_and_an_unknown_key() {
    let mut regions = start(1, true);
    let fails = |regions: &Regions, code: i32, text: &str| {
        let output = shell(regions.region(0), "meshkit-node witness --config witness/witness.toml")
            .expect_code(code)
            .unwrap();
        assert!(output.stderr.contains(text), "{}", output.stderr);
    };
    fails(&regions, 3, "in use by another process");
    regions.kill(Site::Witness).unwrap();
    let witness = regions.witness().unwrap();
    let mut state = fs::read(witness.data.join("WITNESS")).unwrap();
    let middle = state.len() / 2;
    state[middle] ^= 1;
    fs::write(witness.data.join("WITNESS"), state).unwrap();
    fails(&regions, 4, "cannot read the state");
    append(&witness.config, "cert_fiel = \"x\"\n");
    fails(&regions, 2, "did you mean `cert_file`");
}

#[test]
fn sample_configurations_pass_with_the_commands_of_their_readme() {
    let samples = root().join("deploy/regions");
    let readme = fs::read_to_string(samples.join("README.md")).unwrap();
    let mesh = mesh_of_one();
    let descriptor = mesh.mesh(["clusters", "get", "dev-1", "-o", "json"]).json().unwrap();
    // The sample's host name must not be dialled.
    let witness = TcpListener::bind("127.0.0.1:0").unwrap();
    for line in readme.lines().filter_map(|line| line.strip_prefix("$ ")) {
        let line = line
            .replace("apply us-east", "apply dev-1")
            .replace("\"$ETAG\"", &format!("'{}'", descriptor["etag"].as_str().unwrap()))
            .replace("witness.example.com:7400", &witness.local_addr().unwrap().to_string());
        assert!(!line.starts_with("mesh ") || !line.contains("example.com"), "{line}");
        shell(&mesh, &line).ok().unwrap();
    }
    for (name, mode) in [("us-east", ""), ("eu-west", ""), ("witness", "witness")] {
        let text = fs::read_to_string(samples.join(name).with_extension("toml")).unwrap();
        fs::write(
            mesh.scratch().join("sample.toml"),
            text.replace("\"node.", &format!("\"{name}-1.")),
        )
        .unwrap();
        shell(
            &mesh,
            &format!("meshkit-node {mode} --config sample.toml --check-config"),
        )
        .ok()
        .unwrap();
    }
}
