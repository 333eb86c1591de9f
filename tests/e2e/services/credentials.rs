//! Credential files that are replaced, damaged or about to expire while their clients run.

use std::{
    fs::{self, File},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    time::Duration,
};

use harness::{
    Mesh, Options, Running, SOON,
    api::{clients::wait, credentials::short_lived, metrics::certificate_expiries, records::unique},
    operator::{rotation::play_rotation, runbooks::steps_of},
    wait_until,
};
use serde_json::{Value, json};

use super::{
    Services, client_of, create_namespace, create_with_token, file, for_each_sdk, issue_token, python_error, run,
    shell, shorten_leases, write_context,
};

for_each_sdk!(
    members_routers_and_watches_outlive_the_runbooks_ca_rotation,
    half_written_and_mismatched_files_leave_the_last_good_ones_in_use,
    members_warn_before_and_after_their_unused_service_token_expires,
    routers_follow_a_projected_token_and_warn_only_if_it_expires,
    status_lists_the_new_token_of_a_running_member,
);

fn start() -> Mesh {
    let bindings = r#"[{ spiffe = "spiffe://dev/service/*", scopes = ["mesh.join"] },
        { spiffe = "spiffe://dev/client/*", scopes = ["mesh.operate"] }]"#;
    let settings = [
        ("AUTH__BINDING", bindings.replace('\n', "")),
        ("AUTH__CLOCK_SKEW_S", "0".to_owned()),
        ("TLS__RELOAD_INTERVAL_MS", "100".to_owned()),
    ];
    let environment = settings.map(|(name, value)| (format!("MESHKIT_{name}"), value)).into();
    let mesh = Mesh::start(Options { nodes: 1, environment }).unwrap();
    shorten_leases(&mesh);
    mesh
}

/// Issues `NAME.crt` and `NAME.key` from the CA `ca`. `kind` is `service` or `name`.
fn issue_certificate(mesh: &Mesh, ca: &str, kind: &str, name: &str) {
    let arguments = format!("--ca {ca}.crt --ca-key {ca}.key --{kind} {name} --out {name} --force");
    shell(mesh, &format!("meshkit-node certs client --mesh $MESH {arguments}"));
}

fn certificate_context(mesh: &Mesh, name: &str) -> PathBuf {
    write_context(mesh, name, &format!("cert = '{name}.crt'\nkey = '{name}.key'"))
}

/// Starts a service with a token and one with a certificate.
fn start_services(mesh: &Mesh, sdk: &str) -> Services {
    let by_certificate = format!("{sdk}-cert");
    create_namespace(mesh, &by_certificate);
    issue_certificate(mesh, "ca", "service", &by_certificate);
    certificate_context(mesh, &by_certificate);
    create_with_token(mesh, sdk);
    Services::start(mesh, &[sdk, &by_certificate])
}

/// A running `mesh watch`.
struct Watcher {
    _process: Running,
    output: PathBuf,
}

impl Watcher {
    fn start(mesh: &Mesh, context: &Path) -> Self {
        let output = context.with_extension("out");
        let out = File::create(&output).unwrap();
        let mut command = mesh.programs().command("mesh");
        command.args(["watch", "--kind", "peer", "--context"]).arg(context);
        command.stderr(out.try_clone().unwrap()).stdout(out);
        let _process = Running::start_needed("`mesh watch`", command).unwrap();
        let watcher = Self { _process, output };
        watcher.assert_follows(mesh);
        watcher
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    /// Registers peers until the watch shows one. It misses those from before its start.
    #[track_caller]
    fn assert_follows(&self, mesh: &Mesh) {
        let prefix = unique("seen");
        let shown = wait_until(SOON, "a new peer", || {
            run(
                mesh,
                &format!(
                    "peers register {} --endpoint 127.0.0.1:2",
                    unique(&format!("{prefix}-x"))
                ),
            );
            self.text().contains(&format!("{prefix}-x"))
        });
        assert!(shown.is_ok(), "{}", self.text());
    }

    #[track_caller]
    fn wait_for(&self, text: &str) {
        let shown = wait_until(SOON, text, || self.text().contains(text));
        assert!(shown.is_ok(), "no `{text}` in {}", self.text());
    }
}

fn members_routers_and_watches_outlive_the_runbooks_ca_rotation(sdk: &str) {
    let mut mesh = start();
    let mut services = start_services(&mesh, sdk);
    issue_certificate(&mesh, "ca", "name", "ops");
    let ops = certificate_context(&mesh, "ops");
    let (watcher, caller) = (Watcher::start(&mesh, &ops), client_of(&ops));
    wait(caller.list_peers(Default::default())).unwrap();

    let steps = steps_of("operating/certificates.md");
    let step = |mesh: &Mesh, heading: &str| {
        let is_step = |title: &str| title.contains("certificate authority") && title.ends_with(heading);
        let (_, commands) = steps.iter().find(|(title, _)| is_step(title)).unwrap();
        let for_one_node = commands.iter().map(|command| command.replace("in 1 2 3", "in 1"));
        play_rotation(mesh, &for_one_node.collect::<Vec<_>>());
    };
    step(&mesh, "Trust both");
    wait_until(SOON, "two authorities", || {
        certificate_expiries(&mesh, 1, "ca").len() == 2
    })
    .unwrap();
    let before = certificate_expiries(&mesh, 1, "node");
    step(&mesh, "Issue everything anew");
    issue_certificate(&mesh, "new-ca", "service", &format!("{sdk}-cert"));
    wait_until(SOON, "the node's new certificate", || {
        certificate_expiries(&mesh, 1, "node") != before
    })
    .unwrap();
    step(&mesh, "Drop the old one");
    wait_until(SOON, "one authority", || {
        certificate_expiries(&mesh, 1, "ca").len() == 1
    })
    .unwrap();

    // The node has cut the connections with old certificates.
    wait(caller.list_peers(Default::default())).unwrap();
    watcher.assert_follows(&mesh);
    services.interrupt(&mut mesh);
    services.wait_until_serving(0);
    watcher.assert_follows(&mesh);
}

fn half_written_and_mismatched_files_leave_the_last_good_ones_in_use(sdk: &str) {
    let mut mesh = start();
    shell(
        &mesh,
        "meshkit-node certs ca --mesh $MESH --out other-ca && cp ca.crt whole-ca.crt",
    );
    let mut services = start_services(&mesh, sdk);
    shell(&mesh, &format!("cp other-ca.key {sdk}-cert.key"));
    shell(&mesh, &format!("truncate -s -9 {sdk}.jwt"));
    // The bundle ends inside its second certificate, which is the mesh's.
    shell(
        &mesh,
        "cat other-ca.crt whole-ca.crt | head -c -40 > ca.next && mv ca.next ca.crt",
    );
    services.wait_for_warning("ca.crt");
    // The node needs its CA to start.
    let config = &mesh.node(1).unwrap().config;
    shell(&mesh, &format!("sed -i 's,/ca.crt,/whole-ca.crt,' {config:?}"));

    services.interrupt(&mut mesh);
    services.wait_until_serving(0);
    for (name, service) in &mut services.0 {
        let fault = if name.ends_with("cert") {
            "`key`"
        } else {
            "refused the new token"
        };
        let log = service.log();
        assert!(
            log.contains(fault) && log.contains("the last good one stays in use"),
            "{name}: {log}"
        );
    }
}

fn members_warn_before_and_after_their_unused_service_token_expires(sdk: &str) {
    let mesh = start();
    create_with_token(&mesh, sdk);
    let mut services = Services::start(&mesh, &[sdk]);
    for (name, service) in &mut services.0 {
        assert!(!service.log().contains("expire"), "{name}: {}", service.log());
        write_token(&mesh, name, 3_600, 6);
    }
    services.wait_for_warning(".jwt expires on");
    services.wait_for_warning(".jwt expired on");
    services.wait_until("claim", |service| service.epochs()[0] > 0);

    issue_token(&mesh, sdk, "1h");
    services.wait_until_serving(0);
}

fn routers_follow_a_projected_token_and_warn_only_if_it_expires(sdk: &str) {
    let mesh = start();
    create_with_token(&mesh, sdk);
    // Swaps a symbolic link as the kubelet does, late in a token's ten minutes. Returns a client that keeps this token.
    let project = |left_s| {
        let token = reissue(&mesh, sdk, 600 - left_s, left_s, &json!({ "kubernetes.io": {} }));
        let (version, link) = (file(&mesh, &unique("token")), file(&mesh, "link"));
        fs::write(&version, &token).unwrap();
        symlink(version, &link).unwrap();
        fs::rename(link, file(&mesh, &format!("{sdk}.jwt"))).unwrap();
        client_of(&write_context(&mesh, "fixed", &format!("token = '{token}'")))
    };
    let first = project(12);
    let mut services = Services::start(&mesh, &[sdk]);
    project(60);
    let has_expired = || wait(first.list_actions(Default::default())).is_err_and(|e| e.code() == "credential_expired");
    wait_until(2 * SOON, "the end of the first token", has_expired).unwrap();

    // Only a router whose watch has resumed learns of a change.
    run(&mesh, &format!("shards disable {sdk}/0 --reason test --yes"));
    services.wait_until("disabled shard", |service| service.epochs() == [0, 0]);
    run(&mesh, &format!("shards enable {sdk}/0"));
    services.wait_until_serving(0);
    for (name, service) in &mut services.0 {
        assert!(!service.log().contains(".jwt expire"), "{name}: {}", service.log());
    }
    project(1);
    services.wait_for_warning("check the kubelet");
}

/// Replaces a service's token by one that was issued `age_s` ago and has `left_s` left.
fn write_token(mesh: &Mesh, service: &str, age_s: u64, left_s: u64) {
    let token = reissue(mesh, service, age_s, left_s, &json!({}));
    fs::write(file(mesh, &format!("{service}.jwt")), token).unwrap();
}

/// Returns a service's token with these times, and the further claims in `more`.
fn reissue(mesh: &Mesh, service: &str, age_s: u64, left_s: u64, more: &Value) -> String {
    use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
    let old = fs::read_to_string(file(mesh, &format!("{service}.jwt"))).unwrap();
    let claims = BASE64_URL_SAFE_NO_PAD.decode(old.split('.').nth(1).unwrap()).unwrap();
    let mut claims: Value = serde_json::from_slice(&claims).unwrap();
    let now = jsonwebtoken::get_current_timestamp();
    (claims["iat"], claims["exp"]) = ((now - age_s).into(), (now + left_s).into());
    for (name, value) in more.as_object().unwrap() {
        claims[name] = value.clone();
    }
    let header = jsonwebtoken::decode_header(old.trim()).unwrap();
    let pem = fs::read(file(mesh, "jwt.key")).unwrap();
    let key = jsonwebtoken::EncodingKey::from_ec_pem(&pem).unwrap();
    jsonwebtoken::encode(&header, &claims, &key).unwrap()
}

#[test]
fn key_flag_names_the_client_key_and_request_rules_in_one_command() {
    let binding = r#"[{ spiffe = "spiffe://dev/client/*", scopes = ["mesh.admin"] }]"#;
    let environment = vec![("MESHKIT_AUTH__BINDING".to_owned(), binding.to_owned())];
    let mesh = Mesh::start(Options { nodes: 1, environment }).unwrap();
    issue_certificate(&mesh, "ca", "name", "ops");
    write_context(&mesh, "bare", "");

    for line in [
        "--key ops.key namespaces create a --shards 1",
        "namespaces create b --shards 1 --key ops.key",
        "--key ops.key namespaces create c --shards 1 --key path:1",
        "namespaces --key=ops.key policy a --key path:1",
        "namespaces policy b --key path:1 --key ops.key",
    ] {
        shell(&mesh, &format!("mesh --context bare.toml --cert ops.crt {line}"));
    }
    assert_eq!(run(&mesh, "export").matches("key:\n    - path:1\n").count(), 3);
}

#[test]
fn watch_warns_before_its_certificate_expires_and_goes_on_with_the_renewed_one() {
    let mesh = start();
    let context = certificate_context(&mesh, "ops");
    let (cert, key) = short_lived(&mesh, "ca", Duration::from_secs(10));
    fs::write(file(&mesh, "ops.crt"), &cert).unwrap();
    fs::write(file(&mesh, "ops.key"), &key).unwrap();
    let expired = write_context(&mesh, "expired", "cert = 'old.crt'\nkey = 'old.key'");
    shell(&mesh, "cp ops.crt old.crt && cp ops.key old.key");
    let watcher = Watcher::start(&mesh, &context);
    watcher.wait_for("ops.crt expires on");
    issue_certificate(&mesh, "ca", "name", "ops");

    let is_refused = || wait(client_of(&expired).list_peers(Default::default())).is_err();
    wait_until(SOON, "the end of the first certificate", is_refused).unwrap();
    watcher.assert_follows(&mesh);
}

#[test]
#[cfg_attr(missing = "sdk", ignore = "needs sdk")]
fn python_client_names_its_expired_certificate() {
    let mesh = start();
    let expired = certificate_context(&mesh, "old");
    let (cert, key) = short_lived(&mesh, "ca", Duration::ZERO);
    fs::write(file(&mesh, "old.crt"), &cert).unwrap();
    fs::write(file(&mesh, "old.key"), &key).unwrap();
    let is_refused = || wait(client_of(&expired).list_peers(Default::default())).is_err();
    wait_until(SOON, "the end of the certificate", is_refused).unwrap();
    let error = python_error(&expired);
    assert!(error.contains("old.crt expired on"), "{error}");
}

fn status_lists_the_new_token_of_a_running_member(sdk: &str) {
    let mesh = start();
    create_with_token(&mesh, sdk);
    let _services = Services::start(&mesh, &[sdk]);
    let listed_expiry = || {
        let status = mesh.mesh(["status", "-o", "json"]).json().unwrap();
        let mut listed = status["credentials"].as_array().unwrap().iter();
        Some(
            listed.find(|one| one["service"] == sdk)?["expiresAt"]
                .as_str()?
                .to_owned(),
        )
    };
    wait_until(SOON, "the token of the join", || listed_expiry().is_some()).unwrap();
    let before = listed_expiry();

    issue_token(&mesh, sdk, "400d");
    wait_until(SOON, "the new token", || listed_expiry() > before).unwrap();
}
