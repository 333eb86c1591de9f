#![allow(clippy::unwrap_used)]

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use raft::env::{Dial, Listen, Purpose, Target};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use statemachine::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::certs::authority::{self, Authority};
use crate::certs::identity::Identity;
use crate::certs::issue;
use crate::config::sections::Tls;

struct Mesh {
    directory: tempfile::TempDir,
    ca: Authority,
}

fn node(mesh: &str, cluster: &str, node: u64) -> Identity {
    Identity::Node {
        mesh: mesh.into(),
        cluster: cluster.into(),
        node,
    }
}

impl Mesh {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let made = authority::create("m", 10).unwrap();
        let file = directory.path().join("ca.crt");
        std::fs::write(&file, &made.certificate).unwrap();
        let ca = Authority::from_pem(&made.certificate, &made.key, &file, Path::new("ca.key")).unwrap();
        Self { directory, ca }
    }

    /// Files with a certificate of `identity`.
    fn files(&self, name: &str, identity: &Identity) -> Tls {
        let path = |extension: &str| self.directory.path().join(format!("{name}.{extension}"));
        let issued = issue::issue(&self.ca, identity, &["127.0.0.1".into()], 5).unwrap();
        std::fs::write(path("crt"), issued.certificate).unwrap();
        std::fs::write(path("key"), issued.key).unwrap();
        Tls {
            ca_file: self.directory.path().join("ca.crt"),
            cert_file: path("crt"),
            key_file: path("key"),
            handshake_timeout_ms: 10_000,
            handshakes_max: 4,
            reload_interval_ms: 100,
        }
    }

    fn certificates(&self, identity: Identity) -> (Arc<Certificates>, Tls) {
        let tls = self.files(&identity.to_string().replace('/', "_"), &identity);
        (Certificates::load(&tls, identity).unwrap(), tls)
    }
}

fn listen(listener: ListenerKind, of: &(Arc<Certificates>, Tls)) -> TlsListen {
    TlsListen::bind((Ipv4Addr::LOCALHOST, 0).into(), listener, of.0.clone(), &of.1).unwrap()
}

fn target(listen: &TlsListen, node: Option<u64>, purpose: Purpose) -> Target {
    Target {
        node: node.map(NodeId),
        address: listen.local_addr().unwrap().to_string(),
        purpose,
    }
}

fn dial(of: &(Arc<Certificates>, Tls)) -> TlsDial {
    TlsDial::new(of.0.clone(), Duration::from_secs(2))
}

/// Returns true if a dialled connection carries bytes. In TLS 1.3, a client learns of a rejection only after its
/// handshake.
async fn works(dial: &TlsDial, to: &Target, listen: &mut TlsListen) -> bool {
    let accepted = async {
        let (mut stream, _) = listen.accept().await.ok()?;
        let mut byte = [0];
        stream.read_exact(&mut byte).await.ok()?;
        stream.write_all(&byte).await.ok()?;
        stream.flush().await.ok()
    };
    let dialled = async {
        let (mut stream, _) = dial.dial(to).await.ok()?;
        stream.write_all(b"x").await.ok()?;
        stream.flush().await.ok()?;
        let mut byte = [0];
        stream.read_exact(&mut byte).await.ok()
    };
    let both = async { tokio::join!(accepted, dialled) };
    tokio::time::timeout(Duration::from_millis(1_500), both)
        .await
        .is_ok_and(|(_, dialled)| dialled.is_some())
}

#[tokio::test]
async fn nodes_of_a_cluster_authenticate_each_other() {
    let mesh = Mesh::new();
    let (one, two) = (
        mesh.certificates(node("m", "c", 1)),
        mesh.certificates(node("m", "c", 2)),
    );
    let mut listener = listen(ListenerKind::Raft, &one);
    let to = target(&listener, Some(1), Purpose::Raft);
    let dialler = dial(&two);
    let (accepted, dialled) = tokio::join!(listener.accept(), dialler.dial(&to));
    let (accepted, dialled) = (accepted.unwrap().1, dialled.unwrap().1);
    assert_eq!(accepted.identity.unwrap().uri, "spiffe://m/cluster/c/node/2");
    assert_eq!(dialled.identity.unwrap().uri, "spiffe://m/cluster/c/node/1");
    assert!(works(&dial(&two), &to, &mut listener).await);
    assert!(
        !works(&dial(&two), &target(&listener, Some(3), Purpose::Raft), &mut listener).await,
        "not the expected node"
    );
}

#[tokio::test]
async fn raft_connection_fails_for_other_mesh_cluster_or_authority() {
    let (mesh, other) = (Mesh::new(), Mesh::new());
    let one = mesh.certificates(node("m", "c", 1));
    let mut listener = listen(ListenerKind::Raft, &one);
    let to = target(&listener, None, Purpose::Raft);
    // The dialler verifies too: a node of another mesh or cluster rejects this one.
    for stranger in [node("m", "d", 2), node("n", "c", 2)] {
        let theirs = mesh.certificates(stranger.clone());
        assert!(!works(&dial(&theirs), &to, &mut listener).await, "{stranger}");
    }
    let forged = other.certificates(node("m", "c", 2));
    assert!(!works(&dial(&forged), &to, &mut listener).await, "another authority's");
    let wrong = Certificates::load(&one.1, node("m", "c", 2)).unwrap_err().to_string();
    assert!(wrong.contains("node/1") && wrong.contains("node/2"), "{wrong}");
}

#[tokio::test]
async fn raft_port_requires_certificate_and_reports_identity() {
    let mesh = Mesh::new();
    let one = mesh.certificates(node("m", "c", 1));
    let mut listener = listen(ListenerKind::Raft, &one);
    for (name, certificate) in [
        ("anonymous", None),
        (
            "client",
            Some(Identity::Client {
                mesh: "m".into(),
                name: "ops".into(),
            }),
        ),
    ] {
        let connector = client(&mesh, certificate.map(|identity| mesh.files(name, &identity)));
        let stream = tokio::net::TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let server = rustls::pki_types::ServerName::try_from("127.0.0.1").unwrap();
        let accepted = async { tokio::time::timeout(Duration::from_millis(800), listener.accept()).await };
        let (accepted, connected) = tokio::join!(accepted, connector.connect(server, stream));
        drop(connected);
        match name {
            "anonymous" => assert!(accepted.is_err()),
            _ => assert_eq!(
                accepted.unwrap().unwrap().1.identity.unwrap().uri,
                "spiffe://m/client/ops"
            ),
        }
    }
}

/// Returns a plain rustls client.
fn client(mesh: &Mesh, files: Option<Tls>) -> tokio_rustls::TlsConnector {
    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(mesh.directory.path().join("ca.crt")).unwrap())
        .unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    let builder = builder.with_root_certificates(roots);
    let mut config = match files {
        None => builder.with_no_client_auth(),
        Some(tls) => {
            let chain = vec![CertificateDer::from_pem_file(&tls.cert_file).unwrap()];
            let key = rustls::pki_types::PrivateKeyDer::from_pem_file(&tls.key_file).unwrap();
            builder.with_client_auth_cert(chain, key).unwrap()
        }
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec(), b"meshkit-raft/1".to_vec()];
    tokio_rustls::TlsConnector::from(Arc::new(config))
}

#[tokio::test]
async fn the_api_takes_callers_without_a_certificate_and_checks_those_with_one() {
    let (mesh, other) = (Mesh::new(), Mesh::new());
    let one = mesh.certificates(node("m", "c", 1));
    let mut listener = listen(ListenerKind::Api, &one);
    let connector = client(&mesh, None);
    let stream = tokio::net::TcpStream::connect(listener.local_addr().unwrap())
        .await
        .unwrap();
    let name = rustls::pki_types::ServerName::try_from("127.0.0.1").unwrap();
    let (accepted, connected) = tokio::join!(listener.accept(), connector.connect(name, stream));
    connected.unwrap();
    let info = accepted.unwrap().1;
    assert!(info.identity.is_none() && info.tls);
    assert_eq!(info.transport.unwrap().as_str(), "h1");

    let to = target(&listener, Some(1), Purpose::Api);
    assert!(works(&dial(&mesh.certificates(node("m", "c", 2))), &to, &mut listener).await);
    assert!(!works(&dial(&other.certificates(node("m", "c", 2))), &to, &mut listener).await);
}

#[tokio::test]
async fn silent_connections_do_not_block_others() {
    let mesh = Mesh::new();
    let (one, two) = (
        mesh.certificates(node("m", "c", 1)),
        mesh.certificates(node("m", "c", 2)),
    );
    let impatient = Tls {
        handshake_timeout_ms: 300,
        ..one.1
    };
    let mut listener = listen(ListenerKind::Raft, &(one.0, impatient));
    let mut silent = Vec::new();
    for _ in 0..4 {
        silent.push(
            tokio::net::TcpStream::connect(listener.local_addr().unwrap())
                .await
                .unwrap(),
        );
    }
    // The silent connections hold all permits until their handshakes time out.
    assert!(works(&dial(&two), &target(&listener, Some(1), Purpose::Raft), &mut listener).await);
}

#[tokio::test]
async fn certificates_are_replaced_while_connections_go_on() {
    let (mesh, next) = (Mesh::new(), Mesh::new());
    let (one, two) = (
        mesh.certificates(node("m", "c", 1)),
        mesh.certificates(node("m", "c", 2)),
    );
    let mut listener = listen(ListenerKind::Raft, &one);
    let to = target(&listener, Some(1), Purpose::Raft);
    let dialler = dial(&two);
    let (accepted, dialled) = tokio::join!(listener.accept(), dialler.dial(&to));
    let (mut here, mut there) = (accepted.unwrap().0, dialled.unwrap().0);

    // Node 1 trusts the next authority only, and has its certificate from it.
    let files = next.files("one", &node("m", "c", 1));
    one.0.reload(&files, |_| true).unwrap();
    there.write_all(b"still here").await.unwrap();
    there.flush().await.unwrap();
    let mut bytes = [0; 10];
    here.read_exact(&mut bytes).await.unwrap();
    assert_eq!(&bytes, b"still here");
    assert!(
        !works(&dial(&two), &to, &mut listener).await,
        "a node of the old authority must be rejected"
    );
    two.0.reload(&next.files("two", &node("m", "c", 2)), |_| true).unwrap();
    assert!(works(&dial(&two), &to, &mut listener).await);

    // A failed reload changes nothing.
    let broken = Tls {
        key_file: "/nowhere".into(),
        ..files
    };
    assert!(one.0.reload(&broken, |_| true).is_err());
    assert!(works(&dial(&two), &to, &mut listener).await);
}

#[test]
fn the_nodes_key_signs_what_its_certificate_verifies() {
    let mesh = Mesh::new();
    let (one, _) = mesh.certificates(node("m", "c", 1));
    let signed = controllers::Signer::sign(&*one, b"checkpoint").unwrap();
    assert!(verifies(&signed, b"checkpoint"));
    assert!(!verifies(&signed, b"other"));
}

/// A hand-over is signed and verified through these two calls.
#[test]
fn nodes_with_rsa_and_ecdsa_keys_verify_each_others_signatures() {
    let mesh = Mesh::new();
    let (ecdsa, _) = mesh.certificates(node("m", "east", 1));
    let own = node("m", "west", 1);
    let tls = mesh.files("rsa", &own);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.subject_alt_names = vec![rcgen::SanType::URI(own.to_string().try_into().unwrap())];
    std::fs::write(&tls.key_file, key.serialize_pem()).unwrap();
    std::fs::write(&tls.cert_file, params.self_signed(&key).unwrap().pem()).unwrap();
    let certificate = issue::renew(&mesh.ca, &tls.cert_file, Some(&tls.key_file), 5).unwrap();
    std::fs::write(&tls.cert_file, certificate).unwrap();
    let rsa = Certificates::load(&tls, own).unwrap();
    for (signer, verifier, cluster) in [(&rsa, &ecdsa, "west"), (&ecdsa, &rsa, "east")] {
        let signature = signer.sign(b"hand-over").unwrap();
        assert_eq!(verifier.verify(b"hand-over", &signature).unwrap().as_str(), cluster);
        assert!(verifier.verify(b"other", &signature).is_err());
    }
}

fn verifies(signed: &controllers::Signed, message: &[u8]) -> bool {
    let (_, parsed) = x509_parser::parse_x509_certificate(&signed.certificate).unwrap();
    let key = parsed.public_key().subject_public_key.data.to_vec();
    let verify = aws_lc_rs::signature::UnparsedPublicKey::new(&aws_lc_rs::signature::ECDSA_P256_SHA256_ASN1, key);
    verify.verify(message, &signed.signature).is_ok()
}

#[test]
fn a_signature_and_its_certificate_are_of_one_key_while_keys_are_replaced() {
    let mesh = Mesh::new();
    let own = node("m", "c", 1);
    let (one, first) = mesh.certificates(own.clone());
    let second = mesh.files("second", &own);
    std::thread::scope(|scope| {
        let replacing = scope.spawn(|| {
            for at in 0..200 {
                one.reload([&first, &second][at % 2], |_| true).unwrap();
            }
        });
        let mut seen = std::collections::BTreeSet::new();
        while !replacing.is_finished() {
            let signed = controllers::Signer::sign(&*one, b"checkpoint").unwrap();
            assert!(
                verifies(&signed, b"checkpoint"),
                "a signature with another key's certificate"
            );
            seen.insert(signed.certificate);
        }
        assert_eq!(seen.len(), 2, "the keys were not replaced in between");
    });
}

#[tokio::test]
async fn removing_an_authority_withdraws_only_its_connections() {
    let (old, new) = (Mesh::new(), Mesh::new());
    let bundle = |name: &str, of: &[&Mesh], tls: &Tls| {
        let text = of
            .iter()
            .map(|mesh| std::fs::read_to_string(mesh.directory.path().join("ca.crt")).unwrap());
        let file = old.directory.path().join(name);
        std::fs::write(&file, text.collect::<String>()).unwrap();
        Tls {
            ca_file: file,
            ..tls.clone()
        }
    };
    let (one, two) = (node("m", "c", 1), node("m", "c", 2));
    let (here, before) = old.certificates(one.clone());
    let (there, dialling) = old.certificates(two.clone());
    // Both nodes trust both CAs. The listening node already has a certificate from the new CA.
    let leaf = new.files("one", &one);
    here.reload(&bundle("both", &[&old, &new], &leaf), |_| true).unwrap();
    there
        .reload(&bundle("both", &[&old, &new], &dialling), |_| true)
        .unwrap();
    assert_eq!(here.nearest_expiry().unwrap().not_after_s, here.not_after_s());
    let mut listener = listen(ListenerKind::Raft, &(here.clone(), before));
    let to = target(&listener, Some(1), Purpose::Raft);
    let dialler = TlsDial::new(there.clone(), Duration::from_secs(2));
    let (accepted, dialled) = tokio::join!(listener.accept(), dialler.dial(&to));
    let (by_old, to_new) = (accepted.unwrap(), dialled.unwrap());
    there
        .reload(&bundle("both", &[&old, &new], &new.files("two", &two)), |_| true)
        .unwrap();
    let (accepted, dialled) = tokio::join!(listener.accept(), dialler.dial(&to));
    let (by_new, _to_new) = (accepted.unwrap(), dialled.unwrap());

    assert_eq!(here.reload(&bundle("new", &[&new], &leaf), |_| true).unwrap(), 1);
    let standing = |info: &raft::env::ConnInfo| info.identity.clone().unwrap().status;
    let told = tokio::time::timeout(Duration::from_secs(5), async { standing(&by_old.1).revoked().await });
    told.await.unwrap();
    assert!(!standing(&by_new.1).is_revoked() && !standing(&to_new.1).is_revoked());
    // The dialler behaves alike: once it trusts only the old CA, connections to the new certificate are withdrawn.
    assert_eq!(there.reload(&bundle("old", &[&old], &dialling), |_| true).unwrap(), 2);
    assert!(standing(&to_new.1).is_revoked());
}

#[test]
fn expiry_metric_covers_all_certificates_in_use() {
    let mesh = Mesh::new();
    let (one, tls) = mesh.certificates(node("m", "c", 1));
    let mut registry = prometheus_client::registry::Registry::default();
    one.register(&mut registry);
    let samples = || {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let samples = text
            .lines()
            .filter(|line| line.starts_with("meshkit_certificate_expiry_seconds{"));
        samples.map(str::to_owned).collect::<std::collections::BTreeSet<_>>()
    };
    let first = samples();
    assert_eq!(first.len(), 2, "{first:?}");
    let end = one.not_after().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
    let is_node = |line: &&String| line.contains("use=\"node\"");
    assert!(
        first.iter().find(is_node).unwrap().ends_with(&format!(" {end}")),
        "{first:?}"
    );
    assert!(first.iter().any(|line| line.contains("use=\"ca\"")), "{first:?}");
    let nearest = one.nearest_expiry().unwrap();
    assert_eq!((nearest.not_after_s, nearest.warning), (end, None));

    // The replaced certificate's sample is removed.
    one.reload(&mesh.files("next", &node("m", "c", 1)), |_| true).unwrap();
    let second = samples();
    assert_eq!(
        (second.len(), second.intersection(&first).count()),
        (2, 1),
        "{second:?}"
    );
    drop(tls);
}

#[test]
fn hand_over_signature_counts_only_for_its_message_and_from_a_node_of_the_mesh() {
    let mesh = Mesh::new();
    let (verifier, _) = mesh.certificates(node("m", "west", 1));
    let sign = |mesh: &Mesh, identity| mesh.certificates(identity).0.sign(b"message").unwrap();
    let good = sign(&mesh, node("m", "east", 1));
    assert_eq!(verifier.verify(b"message", &good).unwrap().as_str(), "east");
    assert!(verifier.verify(b"another message", &good).is_err());
    for wrong in [
        sign(&mesh, node("other", "east", 1)),
        sign(&mesh, Identity::Witness { mesh: "m".into() }),
        sign(&Mesh::new(), node("m", "east", 1)),
    ] {
        assert!(verifier.verify(b"message", &wrong).is_err());
    }
}
