//! Token keys from a JWKS file that is replaced while the node runs, and the per-principal rate limit.

use std::{fs, path::Path};

use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use harness::{
    Mesh, Options, Programs, SOON,
    api::{
        audit::audit,
        clients::{caller, tls},
        wire::{Caller, Wire},
    },
    wait_for, wait_until,
};
use serde_json::{Value, json};

/// Generates a key, and returns it as a JWK with this id.
fn key(directory: &Path, id: &str) -> Value {
    let out = directory.join(id);
    let programs = Programs::find().unwrap();
    programs
        .node(["certs", "jwt-key", "--out", out.to_str().unwrap()])
        .ok()
        .unwrap();
    let pem = fs::read_to_string(out.with_extension("pub")).unwrap();
    let body: String = pem.lines().filter(|line| !line.starts_with("-----")).collect();
    let der = BASE64_STANDARD.decode(body).unwrap();
    // SubjectPublicKeyInfo of P-256 ends in the point, uncompressed (RFC 5480).
    let (x, y) = der[der.len() - 64..].split_at(32);
    let part = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
    json!({ "kty": "EC", "crv": "P-256", "use": "sig", "alg": "ES256", "kid": id, "x": part(x), "y": part(y) })
}

fn write(file: &Path, keys: &[&Value]) {
    let next = file.with_extension("next");
    fs::write(&next, json!({ "keys": keys }).to_string()).unwrap();
    fs::rename(&next, file).unwrap();
}

fn token(directory: &Path, mesh: &Mesh, id: &str) -> String {
    let out = directory.join(format!("{id}.jwt"));
    let (key, out_text) = (directory.join(format!("{id}.key")), out.to_str().unwrap());
    let arguments = [
        "certs",
        "token",
        "--key",
        key.to_str().unwrap(),
        "--key-id",
        id,
        "--mesh",
        &mesh.info().mesh,
        "--subject",
        id,
        "--scope",
        "mesh.read",
        "--out",
        out_text,
    ];
    mesh.programs().node(arguments).ok().unwrap();
    fs::read_to_string(out).unwrap().trim().to_owned()
}

fn by(mesh: &Mesh, token: &str) -> Caller {
    Caller::new(&mesh.node(1).unwrap().api, Wire::H2, tls(mesh)).bearer(token)
}

#[test]
fn jwks_keys_are_added_and_removed_while_the_node_runs() {
    let directory = tempfile::tempdir().unwrap();
    let (old, new) = (key(directory.path(), "k-old"), key(directory.path(), "k-new"));
    let file = directory.path().join("jwks.json");
    write(&file, &[&old]);
    let mesh = Mesh::start(Options {
        nodes: 1,
        environment: vec![
            ("MESHKIT_AUTH__JWKS_FILE".to_owned(), file.to_str().unwrap().to_owned()),
            ("MESHKIT_TLS__RELOAD_INTERVAL_MS".to_owned(), "50".to_owned()),
        ],
    })
    .unwrap();
    let (old_token, new_token) = (
        token(directory.path(), &mesh, "k-old"),
        token(directory.path(), &mesh, "k-new"),
    );
    let sees = |token: &str| by(&mesh, token).get("/meshkit/auth/can-i?what=mesh.read");
    assert_eq!(sees(&old_token).ok().str("principal"), "k-old");
    sees(&new_token).refused("unauthenticated");
    let until = |what: &str, token: &str, good: bool| {
        wait_for(SOON, what, || (sees(token).is_ok() == good).then_some(())).unwrap();
    };
    // A provider may publish a key of an unsupported type next to the others.
    let strange = json!({ "kty": "AKP", "alg": "ML-DSA-65", "use": "sig", "kid": "k-strange", "pub": "AA" });
    write(&file, &[&strange, &old, &new]);
    until("the new key to count", &new_token, true);
    assert!(sees(&old_token).is_ok());
    // An invalid file changes nothing.
    fs::write(&file, "{\"keys\": [{\"kty\": \"EC\"").unwrap();
    let log = || fs::read_to_string(&mesh.node(1).unwrap().log).unwrap();
    wait_until(SOON, "the node to reject the file", || {
        log().contains("not JSON: EOF while parsing an object")
    })
    .unwrap();
    assert!(sees(&old_token).is_ok() && sees(&new_token).is_ok());
    write(&file, &[&strange]);
    wait_until(SOON, "the node to say that it keeps the keys", || {
        let log = log();
        log.contains("k-strange") && log.contains("no key in it can verify tokens")
    })
    .unwrap();
    assert!(sees(&old_token).is_ok() && sees(&new_token).is_ok());
    write(&file, &[&new]);
    until("the old key to count no more", &old_token, false);
    assert!(sees(&new_token).is_ok());
    mesh.stop().unwrap();
}

#[test]
fn principal_over_its_rate_limit_is_refused_and_audited() {
    let rate = |name: &str, value: &str| (format!("MESHKIT_LIMITS__{name}"), value.to_owned());
    let mesh = Mesh::start(Options {
        nodes: 1,
        environment: vec![rate("REQUESTS_PER_SECOND_MAX", "2"), rate("REQUESTS_BURST_MAX", "30")],
    })
    .unwrap();
    let noisy = || caller(&mesh, 1, Wire::Grpc, "operate").call("CordonPeer", json!({ "id": "p1" }));
    let refused = wait_for(SOON, "the rate to be reached", || {
        let reply = noisy();
        (reply.code() == "rate_limited").then_some(reply)
    });
    let refused = refused.unwrap().refused("rate_limited");
    assert_eq!(refused.json["limit"], "2 a second, 30 at once", "{refused:?}");
    assert!(
        (1..=500).contains(&refused.json["retryAfterMs"].as_u64().unwrap()),
        "{refused:?}"
    );
    // Other principals are still served, and find the refusal in the trail. The rate limit applies to them too.
    let noted = wait_for(SOON, "the refusal in the trail", || {
        std::thread::sleep(std::time::Duration::from_millis(1_000));
        let trail = audit(&mesh);
        let found = trail
            .iter()
            .find(|record| record.action == "audit.refusals" && record.detail.contains("rate_limited"));
        found.map(|record| record.detail.clone())
    });
    assert!(noted.unwrap().contains("peers.cordon"));
    mesh.stop().unwrap();
}
