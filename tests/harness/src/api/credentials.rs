//! Issues tokens and certificates with the keys that `dev` made.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use api_client::Client;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Value, json};

use super::{clients::client, records::unique};
use crate::Mesh;

/// Returns the folder of the files that `dev` made.
pub fn dev_folder(mesh: &Mesh) -> PathBuf {
    mesh.info().ca.parent().unwrap().to_owned()
}

/// Returns the path of a file that `dev` made, such as `ca.key` or `jwt.key`.
pub fn dev_file(mesh: &Mesh, name: &str) -> PathBuf {
    dev_folder(mesh).join(name)
}

/// Returns a token with modified claims, signed with `key`.
pub fn token_with_claims(mesh: &Mesh, key: &Path, change: impl FnOnce(&mut Value)) -> String {
    let now = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap()
        .as_secs();
    let mut claims = json!({
        "iss": "meshkit", "aud": mesh.info().mesh, "sub": "mallory", "scope": "mesh.admin",
        "iat": now, "nbf": now, "exp": now + 600,
    });
    change(&mut claims);
    let key = EncodingKey::from_ec_pem(&fs::read(key).unwrap()).unwrap();
    jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, &key).unwrap()
}

/// Issues a certificate offline, and returns it with its key.
pub fn issued(mesh: &Mesh, what: &[&str]) -> (Vec<u8>, Vec<u8>) {
    let out = mesh.scratch().join(unique("issued"));
    let mut arguments: Vec<String> = ["certs"].iter().chain(what).map(|word| (*word).to_owned()).collect();
    arguments.extend(["--out".to_owned(), out.to_str().unwrap().to_owned()]);
    mesh.programs().node(arguments).ok().unwrap();
    (
        fs::read(out.with_extension("crt")).unwrap(),
        fs::read(out.with_extension("key")).unwrap(),
    )
}

/// Creates another CA with the same name, and returns its paths.
pub fn foreign_ca(mesh: &Mesh) -> (PathBuf, PathBuf) {
    let out = mesh.scratch().join(unique("foreign-ca"));
    mesh.programs()
        .node([
            "certs",
            "ca",
            "--mesh",
            &mesh.info().mesh,
            "--out",
            out.to_str().unwrap(),
        ])
        .ok()
        .unwrap();
    (out.with_extension("crt"), out.with_extension("key"))
}

/// A certificate and its key.
pub type Identity = (Vec<u8>, Vec<u8>);

/// Issues a client certificate from `ca` with this lifetime. `certs client` counts only in days.
pub fn short_lived(mesh: &Mesh, ca: &str, lives: Duration) -> Identity {
    let read = |extension: &str| fs::read_to_string(dev_file(mesh, &format!("{ca}.{extension}"))).unwrap();
    let signing = rcgen::KeyPair::from_pem(&read("key")).unwrap();
    let issuer = rcgen::Issuer::from_ca_cert_pem(&read("crt"), signing).unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::default();
    let uri = format!("spiffe://{}/client/brief", mesh.info().mesh);
    params.subject_alt_names = vec![rcgen::SanType::URI(uri.as_str().try_into().unwrap())];
    params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + now.saturating_sub(Duration::from_secs(60));
    params.not_after = epoch + now + lives;
    let certificate = params.signed_by(&key, &issuer).unwrap();
    (certificate.pem().into_bytes(), key.serialize_pem().into_bytes())
}

/// Issues a peer's token with `certs token --peer`, and saves it as `<peer>.jwt` in the scratch folder.
pub fn peer_token(mesh: &Mesh, peer: &str) -> String {
    issue_peer_token(mesh, peer, &mesh.scratch().join(format!("{peer}.jwt")), &[])
}

/// Returns an SDK client with a peer's token.
pub fn as_peer(mesh: &Mesh, peer: &str) -> Client {
    client(mesh, "read").with_token(&peer_token(mesh, peer).into()).unwrap()
}

/// Returns a peer's token that reads only the peer's own shards.
pub fn own_shards_token(mesh: &Mesh, peer: &str) -> String {
    let out = dev_file(mesh, &format!("peer-{peer}.jwt"));
    issue_peer_token(mesh, peer, &out, &["--own-shards-only"])
}

fn issue_peer_token(mesh: &Mesh, peer: &str, out: &Path, flags: &[&str]) -> String {
    let key = dev_file(mesh, "jwt.key");
    let words = ["certs", "token", "--mesh", &mesh.info().mesh, "--peer", peer, "--force"];
    let files = ["--key", key.to_str().unwrap(), "--out", out.to_str().unwrap()];
    mesh.programs().node([&words[..], &files, flags].concat()).ok().unwrap();
    fs::read_to_string(out).unwrap().trim().to_owned()
}

/// Returns the content of a certificate or key file.
pub fn bytes(file: PathBuf) -> Vec<u8> {
    fs::read(file).unwrap()
}
