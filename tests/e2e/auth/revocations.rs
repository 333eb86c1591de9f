//! `mesh auth revoke` against real tokens and certificates.

use std::fs;

use harness::{
    Mesh, Options, SOON,
    api::{
        audit::{audit, verify_audit},
        clients::tls,
        credentials::dev_file,
        records::{registration, unique},
        wire::{Caller, Tls, Wire},
    },
    operator::shell::sh_in_dev,
    wait_until,
};
use serde_json::json;

/// Issues a token and a certificate for `ci`. Returns a caller for each at every node; each keeps its connection.
fn issue(mesh: &Mesh) -> Vec<Caller> {
    let [ca, ca_key, jwt_key] = [
        mesh.info().ca.clone(),
        dev_file(mesh, "ca.key"),
        dev_file(mesh, "jwt.key"),
    ];
    let out = mesh.scratch().join(unique("ci"));
    let variables = [("CA", &ca), ("CA_KEY", &ca_key), ("JWT_KEY", &jwt_key), ("OUT", &out)];
    let variables = variables.map(|(name, path)| (name, path.to_str().unwrap()));
    let commands = r#"
        meshkit-node certs client --ca "$CA" --ca-key "$CA_KEY" --mesh $MESH --name ci --out "$OUT"
        meshkit-node certs token --key "$JWT_KEY" --mesh $MESH --subject ci --scope mesh.operate --out "$OUT.jwt"
    "#;
    sh_in_dev(mesh, commands, &variables).ok().unwrap();
    let [cert, key, token] = ["crt", "key", "jwt"].map(|kind| fs::read_to_string(out.with_extension(kind)).unwrap());
    let callers = |api: String| {
        let identity = Tls::new(&fs::read(&ca).unwrap(), Some((cert.as_bytes(), key.as_bytes())));
        [
            Caller::new(&api, Wire::H2, identity),
            Caller::new(&api, Wire::Grpc, tls(mesh)).bearer(token.trim()),
        ]
    };
    let callers = mesh.endpoints().into_iter().flat_map(callers);
    callers
        .map(|caller| caller.with("mesh-route", "forward").kept())
        .collect()
}

/// Waits until a read and a forwarded write of every caller return `code`, which is empty for success.
fn expect(callers: &[Caller], code: &str) {
    for caller in callers {
        wait_until(SOON, &format!("the code `{code}`"), || {
            caller.call("ListPeers", json!({})).code() == code
                && caller.call("RegisterPeer", registration(&unique("p"))).code() == code
        })
        .unwrap();
    }
}

#[test]
fn every_node_refuses_credentials_from_just_before_a_revocation_and_accepts_those_from_just_after() {
    let binding = r#"[{ spiffe = "spiffe://dev/client/ci", subject = "ci", scopes = ["mesh.operate"] }]"#;
    let mesh = Mesh::start(Options {
        environment: vec![("MESHKIT_AUTH__BINDING".to_owned(), binding.to_owned())],
        ..Options::default()
    })
    .unwrap();
    let run = |line: &str| mesh.mesh(line.split(' ')).ok().unwrap();
    let mut old = issue(&mesh);
    assert!(run("auth revoke ci --dry-run").stdout.contains("would be revoked"));
    expect(&old, "");
    old.extend(issue(&mesh));
    let revocation = run("auth revoke ci --reason leaked --yes -o json").json().unwrap();
    expect(&issue(&mesh), "");
    expect(&old, "credential_expired");

    assert_eq!(
        run("auth revocations -o json").json().unwrap()["items"],
        json!([revocation])
    );
    assert_eq!(run("auth revocations other -o name").stdout, "");
    let record = audit(&mesh)
        .into_iter()
        .find(|record| record.target == "revocation/ci")
        .unwrap();
    let credentials = format!("issued before {}", revocation["notBefore"].as_str().unwrap());
    assert_eq!(record.detail, format!("credentials {credentials} are revoked"));
    assert_eq!(record.reason, "leaked");

    let lifted = run("auth lift ci --yes");
    assert_eq!(
        lifted.stdout,
        format!("credentials of ci {credentials} are accepted again\n")
    );
    expect(&old, "");
    verify_audit(&mesh);
    mesh.stop().unwrap();
}
