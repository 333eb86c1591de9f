//! SIGHUP reloads the configuration. Changes apply to the next request, also on open connections.

use std::{fs, path::Path};

use harness::{
    Mesh, SOON,
    api::{
        clients::{tls, wait},
        wire::{Caller, Connection, Wire, runtime},
    },
    presets::mesh_of_one,
    wait_until,
};
use http::Request;
use http_body_util::Full;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Returns the HTTP status of a read with a bearer token. The test fails if the connection is lost.
fn status(connection: &mut Connection, address: &str, token: &str) -> u16 {
    let request = Request::get(format!("https://{address}/meshkit/peers"))
        .header("host", address)
        .header("authorization", format!("Bearer {token}"));
    assert!(wait(connection.is_good()), "the connection is dropped");
    let response = wait(connection.send(request.body(Full::default()).unwrap()));
    response.expect("the connection is dropped").status
}

#[test]
fn keys_and_log_level_are_reloaded_without_dropping_a_connection() {
    let mut mesh = mesh_of_one();
    let node = mesh.node(1).unwrap().clone();
    let address = node.api.strip_prefix("https://").unwrap().to_owned();
    let old = mesh.info().tokens.read.clone();
    let (key, new) = second_issuer(&mesh);
    let mut held = [Wire::H1, Wire::H2].map(|wire| wait(Caller::new(&node.api, wire, tls(&mesh)).connect()).unwrap());
    let mut seen = |old_status: u16, new_status: u16| {
        for held in &mut held {
            assert_eq!(
                (status(held, &address, &old), status(held, &address, &new)),
                (old_status, new_status)
            );
        }
    };
    seen(200, 401);
    let at = Caller::new(&node.api, Wire::H1, tls(&mesh));
    misbehave(&at);
    assert_eq!(debug_lines(&node.log), 0, "debug lines at the default level");

    // Replaces the key and raises the log level.
    let good = fs::read_to_string(&node.config).unwrap();
    let mut config: toml::Table = good.parse().unwrap();
    set(&mut config, "auth", "key_files", vec![key].into());
    set(&mut config, "log", "level", "debug".into());
    reload(&mut mesh, &config.to_string(), "reloaded tls, auth and log");
    seen(401, 200);
    misbehave(&at);
    wait_until(SOON, "debug lines", || debug_lines(&node.log) > 0).unwrap();

    // An invalid configuration changes nothing, not even its valid parts.
    let mut broken = config.clone();
    set(&mut broken, "log", "level", "loud".into());
    set(&mut broken, "auth", "issuer", "other-issuer".into());
    reload(&mut mesh, &broken.to_string(), "everything stays as it was");
    seen(401, 200);
    let before = debug_lines(&node.log);
    misbehave(&at);
    let told = wait_until(SOON, "further debug lines", || debug_lines(&node.log) > before);
    told.unwrap();

    // If a key file is missing, the node keeps its current keys.
    let mut absent = config.clone();
    let nowhere = mesh.scratch().join("nowhere.pub");
    set(&mut absent, "auth", "key_files", vec![nowhere.to_str().unwrap()].into());
    reload(&mut mesh, &absent.to_string(), "stays as it was");
    seen(401, 200);

    // Restores the original configuration.
    reload(&mut mesh, &good, "reloaded tls, auth and log");
    seen(200, 401);
    mesh.stop().unwrap();
}

fn set(config: &mut toml::Table, section: &str, key: &str, value: toml::Value) {
    let section = config
        .entry(section)
        .or_insert_with(|| toml::Value::Table(toml::Table::new()));
    section.as_table_mut().unwrap().insert(key.to_owned(), value);
}

/// Writes the configuration, sends SIGHUP, and waits until the node logs the result.
fn reload(mesh: &mut Mesh, config: &str, said: &str) {
    let node = mesh.node(1).unwrap().clone();
    let count = |log: &Path| fs::read_to_string(log).unwrap_or_default().matches(said).count();
    let before = count(&node.log);
    fs::write(&node.config, config).unwrap();
    mesh.signal(1, Signal::HUP).unwrap();
    let told = wait_until(SOON, said, || count(&node.log) > before);
    told.unwrap_or_else(|error| panic!("{error}: {}", mesh.logs()));
}

/// Sends invalid HTTP, which the node logs at `debug`. Returns once the node has closed the connection.
fn misbehave(at: &Caller) {
    runtime().block_on(async {
        let mut stream = at.tls.connect(&at.address, b"http/1.1").await.unwrap();
        stream.write_all(b"\x00\x01 is no verb\r\n\r\n").await.unwrap();
        let mut rest = Vec::new();
        let closed = tokio::time::timeout(SOON, stream.read_to_end(&mut rest)).await;
        closed.expect("the node closes the connection after invalid HTTP").ok();
    });
}

fn debug_lines(log: &Path) -> usize {
    let text = fs::read_to_string(log).unwrap_or_default();
    text.lines().filter(|line| line.contains("DEBUG")).count()
}

/// Returns the public key of another issuer with the same name, and a token that it signed.
fn second_issuer(mesh: &Mesh) -> (String, String) {
    let out = mesh.scratch().join("second");
    let file = |extension: &str| out.with_extension(extension).to_str().unwrap().to_owned();
    let (public, private, token) = (file("pub"), file("key"), file("jwt"));
    let make = |arguments: &[&str]| mesh.programs().node(arguments).ok().unwrap();
    make(&["certs", "jwt-key", "--out", out.to_str().unwrap()]);
    let id = mesh.info().mesh.as_str();
    let whose = ["--mesh", id, "--subject", "second", "--scope", "mesh.read"];
    make(&[&["certs", "token", "--key", &private, "--out", &token], &whose[..]].concat());
    (public, fs::read_to_string(token).unwrap().trim().to_owned())
}
