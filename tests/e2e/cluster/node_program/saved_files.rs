//! Files and paths as editors and shells write them.

use std::{fs, os::unix::fs::PermissionsExt};

use harness::presets::mesh_of_one;

use super::lone::{Lone, assert_mentions};

/// Ways to save a text: with a byte-order mark, with blanks and CRLF, and as UTF-16 of both byte orders.
const ENCODINGS: [fn(&str) -> Vec<u8>; 4] = [
    |text| format!("\u{feff}{text}").into_bytes(),
    |text| format!("{text}\n\n").replace('\n', " \t\r\n").into_bytes(),
    |text| utf16(text, u16::to_le_bytes),
    |text| utf16(text, u16::to_be_bytes),
];

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    let text = format!("\u{feff}{text}\n").replace('\n', "\r\n");
    text.encode_utf16().flat_map(bytes).collect()
}

#[test]
fn configuration_certificates_and_keys_are_read_in_every_encoding() {
    let lone = Lone::new();
    lone.configure_witness();
    lone.run_line("certs attest --key jwt.key --cert node.crt --out statement", 0);
    // The public key of RFC 8037, A.2.
    let jwks = r#"{"keys":[{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#;
    fs::write(lone.path("clés.json"), jwks).unwrap();
    lone.configure(
        "jwks_file = 'clés.json'\n[attestation]\nstatement_file = 'statement'\nauthority_files = ['jwt.pub']\n",
    );
    let files: Vec<_> = fs::read_dir(lone.directory.path())
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .map(|file| (fs::read_to_string(&file).unwrap(), file))
        .collect();
    for encode in ENCODINGS {
        for (text, file) in &files {
            fs::write(file, encode(text)).unwrap();
        }
        assert_eq!(lone.check(0), "");
        lone.run_line("witness --check-config --config witness.toml", 0);
        lone.run_line(
            "certs token --key jwt.key --mesh m --subject zoë --scope mesh.read --ttl 1m30s --out -",
            0,
        );
        lone.run_line(
            "certs renew --ca ca.crt --ca-key ca.key --cert node.crt --key node.key",
            0,
        );
    }
    fs::write(lone.path("node.toml"), b"[node]\n# Z\xfcrich\n").unwrap();
    assert_mentions(&lone.check(2), &["line 2 is not UTF-8"]);
}

#[test]
fn join_token_is_read_in_every_encoding() {
    let lone = Lone::new();
    let mesh = mesh_of_one();
    let token = mesh
        .mesh(["members", "invite", "2", "--out", "-", "--yes"])
        .ok()
        .unwrap()
        .stdout;
    for encode in ENCODINGS {
        fs::write(lone.path("token"), encode(&format!("\"{}\"", token.trim()))).unwrap();
        fs::set_permissions(lone.path("token"), fs::Permissions::from_mode(0o644)).unwrap();
        // Only a decoded token can be found to belong to another mesh.
        let refusal = lone.run_line("join --config node.toml --token-file ~/token", 2).stderr;
        assert_mentions(&refusal, &["the token is for mesh dev", "readable by every user"]);
    }
}

#[test]
fn tilde_is_the_home_directory_in_flags_files_and_variables() {
    let lone = Lone::new();
    let home = lone.directory.path();
    lone.run_line(
        "certs client --ca=~/ca.crt --ca-key=~/ca.key --mesh m --name a --out=~/a",
        0,
    );
    assert!(home.join("a.crt").exists());
    lone.replace("node.toml", "_file = \"", "_file = \"~/");
    lone.replace("node.toml", "jwt.pub", "~/jwt.pub");
    lone.check(0);
    let environment = [
        ("HOME", home.as_os_str()),
        ("MESHKIT_NODE__DATA_DIR", "~/state".as_ref()),
    ];
    lone.programs
        .run("meshkit-node", ["init", "--config=~/node.toml"], &environment, home)
        .ok()
        .unwrap();
    assert!(home.join("state").is_dir() && !home.join("~").exists());
}

#[test]
fn trailing_blank_inside_a_path_is_pointed_out() {
    let lone = Lone::new();
    lone.replace("node.toml", "ca.crt", "ca.crt ");
    assert_mentions(&lone.check(2), &["tls.ca_file", "ends with white space"]);
}

#[test]
fn world_readable_keys_are_used_with_a_warning() {
    let lone = Lone::new();
    lone.configure_witness();
    for (key, line) in [
        ("node.key", "--check-config --config node.toml"),
        ("witness.key", "witness --check-config --config witness.toml"),
        (
            "ca.key",
            "certs client --ca ca.crt --ca-key ca.key --mesh m --name a --out -",
        ),
        (
            "jwt.key",
            "certs token --key jwt.key --mesh m --peer a --own-shards-only --out -",
        ),
    ] {
        assert_eq!(lone.run_line(line, 0).stderr, "");
        fs::set_permissions(lone.path(key), fs::Permissions::from_mode(0o644)).unwrap();
        assert_mentions(&lone.run_line(line, 0).stderr, &[&format!("chmod o-rwx {key}")]);
    }
    lone.boot_until("chmod o-rwx node.key");
}
