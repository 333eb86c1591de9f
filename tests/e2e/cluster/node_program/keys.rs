//! Keys as the `openssl` program writes them, and certificates outside their period of validity.

use std::{fs, process::Command};

use harness::{Running, free_addresses};

use super::lone::{Lone, PATIENCE, assert_mentions};

const ISSUE_NODE: &str =
    "certs node --ca ca.crt --ca-key ca.key --mesh m --cluster c --node 1 --host 127.0.0.1 --out node --force";
const ISSUE_TOKEN: &str = "certs token --key jwt.key --mesh m --subject a --scope mesh.admin --out token --force";

fn openssl(lone: &Lone, line: &str) {
    let output = Command::new("openssl")
        .args(line.split(' '))
        .current_dir(lone.directory.path())
        .output();
    let output = output.expect("this test needs the `openssl` program");
    assert!(output.status.success(), "openssl {line}: {output:?}");
}

#[test]
fn openssl_keys_work_for_authority_node_and_tokens() {
    let lone = Lone::new();
    let keys = [
        ("sec1", "ecparam -name prime256v1 -genkey"),
        ("ed25519", "genpkey -algorithm ed25519"),
        ("pkcs8", "genpkey -algorithm rsa"),
        ("pkcs1", "rsa -in pkcs8 -traditional"),
    ];
    let mut public = String::new();
    for (key, generate) in keys {
        openssl(&lone, &format!("{generate} -out {key}"));
        openssl(&lone, &format!("pkey -in {key} -pubout -out public"));
        public += &lone.read("public");
        openssl(
            &lone,
            &format!("req -x509 -key {key} -subj /CN=ca -days 90 -out ca.crt"),
        );
        fs::copy(lone.path(key), lone.path("ca.key")).unwrap();
        lone.run_line(ISSUE_NODE, 0);
        lone.check(0);
    }
    fs::write(lone.path("jwt.pub"), public).unwrap();
    openssl(&lone, "ec -in node.key -out node.sec1");
    assert_mentions(&lone.read("node.sec1"), &["BEGIN EC PRIVATE KEY"]);
    lone.replace("node.toml", "node.key", "node.sec1");
    lone.run_line(
        "certs renew --ca ca.crt --ca-key ca.key --cert node.crt --key node.sec1",
        0,
    );
    lone.run_line("certs attest --key sec1 --cert node.crt --out -", 0);

    let (_node, mesh) = start(&lone);
    for (key, _) in keys {
        lone.run_line(&ISSUE_TOKEN.replace("jwt.key", key), 0);
        mesh("peers list");
    }
    wait_for_checkpoint(&mesh);
    mesh("audit verify");
}

/// Starts a mesh of one node that signs often. The function runs `mesh` with the file `token`, and returns its output.
fn start(lone: &Lone) -> (Running, impl Fn(&str) -> String) {
    let [api, _] = free_addresses().unwrap();
    lone.replace("node.toml", "127.0.0.1:2", &api);
    lone.replace(
        "node.toml",
        "[api]\nlisten = \"127.0.0.1:0",
        &format!("[api]\nlisten = \"{api}"),
    );
    lone.replace(
        "node.toml",
        "[auth]",
        "[retention]\naudit_checkpoint_interval_ms = '1s'\n[auth]",
    );
    lone.run_line("init --config node.toml", 0);
    let node = lone.start("--config node.toml");
    lone.wait_for_log("the node runs");
    lone.wait_for_log("the mesh is initialized");
    let mesh = move |line: &str| {
        let line = format!("{line} --endpoints https://{api} --ca ca.crt --token-file token");
        let home = lone.directory.path();
        let output = lone
            .programs
            .run("mesh", line.split(' '), &[("HOME", home.as_os_str())], home);
        output.ok().unwrap().stdout
    };
    (node, mesh)
}

fn wait_for_checkpoint(mesh: impl Fn(&str) -> String) {
    let is_signed = || mesh("audit checkpoints -o json").contains("signature");
    harness::wait_until(PATIENCE, "a signed checkpoint", is_signed).unwrap();
}

/// By default, cert-manager issues an RSA key in PKCS #1, an empty subject, and no extended key usage.
#[test]
fn certificate_in_the_form_of_cert_manager_serves_signs_and_renews() {
    let lone = Lone::new();
    let issue = "req -x509 -config /dev/null -days 90";
    let ca = format!("{issue} -newkey rsa:2048 -noenc -addext basicConstraints=critical,CA:TRUE");
    openssl(&lone, &format!("{ca} -subj /CN=root -keyout ca.key -out ca.crt"));
    openssl(
        &lone,
        &format!("{ca} -subj /CN=issuer -keyout issuer.key -out issuer.crt -CA ca.crt -CAkey ca.key"),
    );
    openssl(&lone, "genrsa -traditional -out node.key 2048");
    assert_mentions(&lone.read("node.key"), &["BEGIN RSA PRIVATE KEY"]);
    openssl(
        &lone,
        &format!(
            "{issue} -key node.key -subj / -CA issuer.crt -CAkey issuer.key -out leaf.crt \
             -addext subjectAltName=critical,URI:spiffe://m/cluster/c/node/1,IP:127.0.0.1 \
             -addext keyUsage=critical,digitalSignature,keyEncipherment -addext basicConstraints=critical,CA:FALSE"
        ),
    );
    fs::write(lone.path("node.crt"), lone.read("leaf.crt") + &lone.read("issuer.crt")).unwrap();
    lone.run_line(ISSUE_TOKEN, 0);
    let (_node, mesh) = start(&lone);
    wait_for_checkpoint(&mesh);
    assert_mentions(&mesh("audit verify"), &["signed through"]);
    lone.run_line("certs attest --key jwt.key --cert node.crt --out -", 0);

    // The node trusts only the root, so the new file needs the intermediate again.
    lone.run_line(
        "certs renew --ca issuer.crt --ca-key issuer.key --cert node.crt --key node.key",
        0,
    );
    assert!(lone.read("node.crt").ends_with(&lone.read("issuer.crt")));
    lone.check(0);
}

#[test]
fn encrypted_and_unsupported_keys_are_refused_with_the_cure() {
    let lone = Lone::new();
    let sign = "certs token --key node.key --mesh m --peer a --out -";
    for tool in ["ec", "pkey"] {
        openssl(
            &lone,
            &format!("{tool} -in ca.key -aes256 -passout pass:example -out node.key"),
        );
        let issue = ISSUE_NODE.replace("ca.key", "node.key");
        for refusal in [
            lone.check(2),
            lone.run_line(sign, 2).stderr,
            lone.run_line(&issue, 2).stderr,
        ] {
            assert_mentions(&refusal, &["node.key", "is encrypted", "openssl pkey"]);
        }
    }
    openssl(&lone, "genrsa -out node.key 1024");
    assert_mentions(&lone.check(2), &["RSA of 2048 to 8192 bits", "certs node"]);
    openssl(&lone, "ecparam -name secp384r1 -genkey -out node.key");
    assert_mentions(&lone.check(2), &["not ECDSA P-256", "certs node"]);
    assert_mentions(&lone.run_line(sign, 2).stderr, &["not P-256", "certs jwt-key"]);
}

#[test]
fn certificate_outside_its_validity_is_refused_with_date_and_cure() {
    let lone = Lone::new();
    let key = |name| rcgen::KeyPair::from_pem(&lone.read(name)).unwrap();
    let issuer = rcgen::Issuer::from_ca_cert_pem(&lone.read("ca.crt"), key("ca.key")).unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.subject_alt_names = vec![rcgen::SanType::URI("spiffe://m/cluster/c/node/1".try_into().unwrap())];
    for (year, parts) in [
        (2200, ["not valid before 2200-01-01T00:00:00Z", "clocks"]),
        (2020, ["has expired (valid until 2020-06-01T00:00:00Z)", "certs renew"]),
    ] {
        (params.not_before, params.not_after) = (rcgen::date_time_ymd(year, 1, 1), rcgen::date_time_ymd(year, 6, 1));
        fs::write(
            lone.path("node.crt"),
            params.signed_by(&key("node.key"), &issuer).unwrap().pem(),
        )
        .unwrap();
        assert_mentions(&lone.check(2), &parts);
    }
    lone.run_line(
        "certs renew --ca ca.crt --ca-key ca.key --cert node.crt --key node.key",
        0,
    );
    lone.check(0);

    fs::write(lone.path("ca.crt"), params.self_signed(&key("ca.key")).unwrap().pem()).unwrap();
    assert_mentions(
        &lone.run_line(ISSUE_NODE, 2).stderr,
        &["the CA expired on 2020-06-01", "certs ca"],
    );
}

#[test]
fn node_and_witness_whose_clock_is_behind_exit_so_that_their_units_restart_them() {
    let lone = Lone::new();
    lone.configure_witness();
    let clock = harness::Clock::make(lone.directory.path()).unwrap();
    clock.set(-30 * 86_400).unwrap();

    for (line, unit) in [
        ("--config node.toml", "meshkit-node.service"),
        ("witness --config witness.toml", "meshkit-witness.service"),
    ] {
        let output = lone.command(line).envs(clock.environment()).output().unwrap();
        assert_mentions(&String::from_utf8_lossy(&output.stderr), &["not valid before", "clock"]);

        let unit = fs::read_to_string(harness::root().join("deploy/systemd").join(unit)).unwrap();
        let setting = unit
            .lines()
            .find_map(|line| line.strip_prefix("RestartPreventExitStatus="));
        let mut not_restarted = setting.unwrap().split(' ').chain(["0"]);
        let code = output.status.code().unwrap().to_string();
        assert!(
            !not_restarted.any(|listed| listed == code),
            "`{line}` exits with {code}"
        );
    }
    lone.boot_until("meshkit-node init --config FILE");
}

#[test]
fn certificate_without_the_api_host_causes_a_warning() {
    let lone = Lone::new();
    lone.run_line(ISSUE_NODE, 0);
    assert!(!lone.check(0).contains("does not name the host"));
    lone.run_line(&ISSUE_NODE.replace("127.0.0.1", "other.example"), 0);
    assert_mentions(&lone.check(0), &["does not name the host", "127.0.0.1:2"]);
}

#[test]
fn wide_peer_token_comes_with_a_note() {
    let issued = Lone::new().run_line("certs token --key ca.key --mesh m --peer a --out -", 0);
    assert_mentions(&issued.stderr, &["audit trail", "--own-shards-only"]);
}
