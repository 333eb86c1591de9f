//! The files and variables of `mesh` as people save them. Each works like the clean one, or the message names the cause.

use std::{ffi::OsStr, fs, os::unix::fs::PermissionsExt as _, sync::Arc};

use harness::{
    Mesh, Options, Output,
    api::{credentials::dev_file, wire::runtime},
    on_one_mesh,
    presets::rotating,
};
use rcgen::{CertificateParams, Issuer, KeyPair, SanType, date_time_ymd};
use tokio_util::task::AbortOnDropHandle;

on_one_mesh! {
    || Options { nodes: 1, ..rotating() };
    every_encoding_of_every_file_works,
    pasted_values_and_home_paths_work,
    mistakes_are_named_without_secrets_or_escapes,
    lapsed_certificates_get_the_date_and_the_cure,
    world_readable_key_and_expired_ca_get_a_warning,
}

/// The first and last year of a certificate.
type Years = (i32, i32);

const VALID: Years = (2000, 2999);
const EXPIRED: Years = (2000, 2001);
const BY_CERTIFICATE: [(&str, &str); 2] = [("MESH_CERT", "~/me.crt"), ("MESH_KEY", "~/me.key")];

/// A user's home directory with a context, the CA, a token and a client certificate.
struct Home<'m> {
    mesh: &'m Mesh,
    folder: tempfile::TempDir,
}

impl<'m> Home<'m> {
    fn new(mesh: &'m Mesh) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let home = Self { mesh, folder };
        let rest = "ca = \"~/ca.crt\"\ntoken_file = \"~/token\"\ntimeout = \"1m30s\"";
        home.write(
            "context.toml",
            format!("# Zoë\nendpoints = {:?}\n{rest}\n", mesh.endpoints()),
        );
        home.write("ca.crt", fs::read(&mesh.info().ca).unwrap());
        home.write("token", format!("{}\n", mesh.info().tokens.read));
        home.issue(VALID);
        home
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.folder.path().join(name), content).unwrap();
        self.chmod(name, 0o600);
    }

    fn chmod(&self, name: &str, mode: u32) {
        fs::set_permissions(self.folder.path().join(name), fs::Permissions::from_mode(mode)).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.folder.path().join(name)).unwrap()
    }

    /// Writes `me.crt` and `me.key`, which suit a client and a server, and returns them.
    fn issue(&self, years: Years) -> (rcgen::Certificate, KeyPair) {
        let signing = fs::read_to_string(dev_file(self.mesh, "ca.key")).unwrap();
        let issuer = Issuer::from_ca_cert_pem(&self.read("ca.crt"), KeyPair::from_pem(&signing).unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let certificate = parameters(years).signed_by(&key, &issuer).unwrap();
        self.write("me.crt", certificate.pem());
        self.write("me.key", key.serialize_pem());
        (certificate, key)
    }

    fn run(&self, line: &str, variables: &[(&str, &str)]) -> Output {
        let home = self.folder.path().as_os_str();
        let mut all = vec![("HOME", home), ("MESH_CONTEXT", OsStr::new("~/context.toml"))];
        all.extend(variables.iter().map(|(name, value)| (*name, OsStr::new(value))));
        self.mesh
            .programs()
            .run("mesh", line.split(' '), &all, self.mesh.scratch())
    }

    fn list_peers(&self, variables: &[(&str, &str)]) -> Output {
        self.run("peers list -o name", variables)
    }
}

fn parameters((from, until): Years) -> CertificateParams {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let uri = SanType::URI("spiffe://dev/client/me".try_into().unwrap());
    params.subject_alt_names.push(uri);
    (params.not_before, params.not_after) = (date_time_ymd(from, 1, 1), date_time_ymd(until, 1, 1));
    params
}

#[track_caller]
fn assert_reports(output: &Output, parts: &[&str]) {
    assert!(
        parts.iter().all(|part| output.stderr.contains(part)),
        "{parts:?}: {output:?}"
    );
}

fn every_encoding_of_every_file_works(mesh: &Mesh) {
    type Save = fn(&str) -> Vec<u8>;
    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect()
    }
    let variants: [(&str, Save); 6] = [
        ("byte order mark", |text| format!("\u{feff}{text}").into()),
        ("CRLF", |text| text.replace('\n', "\r\n").into()),
        ("UTF-16LE", |text| utf16(&text.replace('\n', "\r\n"), u16::to_le_bytes)),
        ("UTF-16BE", |text| utf16(text, u16::to_be_bytes)),
        ("blanks", |text| format!("\n{text}\n").replace('\n', " \t\n  ").into()),
        ("no last line end", |text| text.trim_end().into()),
    ];
    for (variant, save) in variants {
        let home = Home::new(mesh);
        for name in ["context.toml", "ca.crt", "token", "me.crt", "me.key"] {
            home.write(name, save(&home.read(name)));
        }
        for output in [home.list_peers(&[]), home.list_peers(&BY_CERTIFICATE)] {
            assert!(
                output.success() && !output.stderr.contains("warning"),
                "{variant}: {output:?}"
            );
        }
    }
}

fn pasted_values_and_home_paths_work(mesh: &Mesh) {
    let home = Home::new(mesh);
    let (token, endpoint) = (&mesh.info().tokens.read, &mesh.endpoints()[0]);
    home.write("pasted", format!("Bearer {token}\r\n"));
    for variable in [
        ("MESH_TOKEN_FILE", "~/pasted"),
        ("MESH_TOKEN", &format!("Authorization: bearer {token} ")),
        ("MESH_CA", " ~/ca.crt\r"),
        (
            "MESH_ENDPOINTS",
            &format!("{}/\r\n{endpoint}\n", endpoint.to_uppercase()),
        ),
        ("MESH_TRANSPORT", "H2 "),
        ("MESH_TIMEOUT", "42.5s\r"),
    ] {
        let output = home.list_peers(&[variable]);
        assert!(output.success(), "{}: {output:?}", variable.0);
    }
    let rest = format!("ca = 'ca.crt '\ntoken = 'Bearer {token}'\ntransport = 'Auto'\ntimeout = '1 Min'");
    home.write("context.toml", format!("endpoints = [' {endpoint} ']\n{rest}"));
    home.list_peers(&[]).ok().unwrap();
}

fn mistakes_are_named_without_secrets_or_escapes(mesh: &Mesh) {
    let home = Home::new(mesh);
    let (token, key) = (&mesh.info().tokens.read, home.read("me.key"));
    let secrets = [
        &token[..30],
        &token[token.len() - 30..],
        key.lines().nth(1).unwrap(),
        "hunter2",
    ];
    for (context, cause) in [
        ("timeout = 20", "has no unit"),
        ("timeout = '20'", "has no unit"),
        (
            "\nToken-File = 'token'",
            ":2: unknown key `Token-File`: write `token_file`",
        ),
        ("endpoints = ['::1:7401']", "write [::1]:7401"),
        (
            "endpoints = ['https://me:hunter2@localhost:7401']",
            "user name or password",
        ),
        ("ca = 'a' 'b'\n", "context.toml:1: "),
        ("endpoints = ['a:1'\nca = 'b'\n", "context.toml:2: "),
        (&format!("\ntoken = \"{token}\n"), "context.toml:2: "),
        (&format!("token = {token}\n"), "context.toml:1: "),
        (&format!("{token} = ''\n"), "unknown key"),
        (&format!("token_file = '{token}'"), "expected a path"),
        (&format!("cert = 'me.crt'\nkey = '''{key}'''"), "expected a path"),
    ] {
        home.write("context.toml", context);
        let output = home.run("context show", &[]).expect_code(2).unwrap();
        assert_reports(&output, &[cause]);
        assert!(!output.stderr.contains("\\n"), "{output:?}");
        assert!(
            !secrets.iter().any(|secret| output.stderr.contains(secret)),
            "{output:?}"
        );
    }
}

/// Starts servers that only do the TLS handshake. Returns the transport, the address and the task of each.
async fn handshake_servers(
    (certificate, key): (rcgen::Certificate, KeyPair),
) -> [(&'static str, String, AbortOnDropHandle<()>); 2] {
    use api_quic::config;
    let tls = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    let tls = tls.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let tls = tls
        .with_single_cert(vec![certificate.into()], key.serialize_der().try_into().unwrap())
        .unwrap();
    let settings = config::server(config::server_tls(&tls).unwrap(), &config::Transport::default()).unwrap();
    let udp = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let quic = config::server_endpoint(udp, settings, Default::default()).unwrap();
    let tcp = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let [h2_at, h3_at] = [tcp.local_addr(), quic.local_addr()].map(|address| address.unwrap().to_string());
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(tls));
    let h2 = AbortOnDropHandle::new(tokio::spawn(async move {
        while let Ok((stream, _)) = tcp.accept().await {
            drop(acceptor.accept(stream).await);
        }
    }));
    let h3 = AbortOnDropHandle::new(tokio::spawn(async move {
        while let Some(incoming) = quic.accept().await {
            tokio::spawn(incoming.into_future());
        }
    }));
    [("h2", h2_at, h2), ("h3", h3_at, h3)]
}

fn lapsed_certificates_get_the_date_and_the_cure(mesh: &Mesh) {
    let home = Home::new(mesh);
    for (years, lapse) in [
        (EXPIRED, "expired on 2001-01-01"),
        ((2998, 2999), "is not valid before 2998-01-01"),
    ] {
        for (transport, address, _server) in runtime().block_on(handshake_servers(home.issue(years))) {
            let line = format!("peers list --transport {transport}");
            let own = home.run(&line, &BY_CERTIFICATE);
            assert_reports(&own, &[&format!("client certificate {lapse}"), "certs renew"]);
            let node = home.run(&line, &[("MESH_ENDPOINTS", &address)]).expect_code(3).unwrap();
            assert_reports(&node, &[&format!("node's certificate {lapse}"), "certs renew"]);
        }
    }
}

fn world_readable_key_and_expired_ca_get_a_warning(mesh: &Mesh) {
    let home = Home::new(mesh);
    home.chmod("me.key", 0o644);
    let output = home.list_peers(&BY_CERTIFICATE).ok().unwrap();
    assert_reports(&output, &["warning: ", "me.key", "chmod"]);
    assert_eq!(home.run("peers list -o json", &BY_CERTIFICATE).ok().unwrap().stderr, "");

    let expired = parameters(EXPIRED)
        .self_signed(&KeyPair::generate().unwrap())
        .unwrap()
        .pem();
    home.write("ca.crt", expired.clone() + &home.read("ca.crt"));
    assert!(!home.list_peers(&[]).ok().unwrap().stderr.contains("warning"));
    home.write("ca.crt", expired);
    assert_reports(
        &home.list_peers(&[]),
        &["ca.crt expired on 2001-01-01", "rotate the CA"],
    );
}
