//! Rotates certificates and keys under load with the runbook's commands. Clients with valid credentials are
//! unaffected. Withdrawn credentials are refused, also on open connections.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, SystemTime},
};

use api_client::Client;
use bytes::Bytes;
use harness::{Mesh, Options, wait_until};
use proto::v1::RegisterPeerRequest;
use serde_json::json;

use crate::{
    support::{
        wire::{Caller, Reply, Tls, Wire},
        world::{SOON, agreed, caller, dev_file, follower, leader, registration, tls, unique, wait},
    },
    transport::http3::counted,
};

const RUNBOOK: &str = "../../docs/runbooks/rotate-certificates-and-keys.md";

/// Returns the commands under each heading of the runbook, in order.
pub fn runbook() -> Vec<(String, Vec<String>)> {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(RUNBOOK)).unwrap();
    let mut steps: Vec<(String, Vec<String>)> = Vec::new();
    let mut section = String::new();
    for line in text.lines() {
        if let Some(heading) = line.strip_prefix("## ") {
            section = heading.to_owned();
        } else if let Some(heading) = line.strip_prefix("### ") {
            steps.push((format!("{section}: {heading}"), Vec::new()));
            continue;
        }
        if line.starts_with("## ") {
            steps.push((section.clone(), Vec::new()));
        } else if let Some(command) = line.strip_prefix("$ ") {
            steps.last_mut().unwrap().1.push(command.to_owned());
        }
    }
    steps.retain(|(_, commands)| !commands.is_empty());
    steps
}

/// Runs commands of the runbook in the directory of the mesh.
pub fn play(mesh: &Mesh, commands: &[String]) {
    let pids: Vec<_> = mesh
        .ids()
        .iter()
        .map(|node| mesh.node(*node).unwrap().pid.to_string())
        .collect();
    let programs = mesh.programs().path("mesh").parent().unwrap().to_owned();
    let path = std::env::join_paths([programs.as_path(), Path::new("/usr/bin"), Path::new("/bin")]).unwrap();
    for command in commands {
        let mut shell = std::process::Command::new("sh");
        shell
            .args(["-e", "-c", command])
            .env_clear()
            .env("PATH", &path)
            .env("MESH", &mesh.info().mesh)
            .env("CLUSTER", &mesh.info().clusters[0].id)
            .env("PIDS", pids.join(" "))
            .stdin(Stdio::null())
            .current_dir(mesh.info().ca.parent().unwrap());
        let done = shell.output().unwrap();
        assert!(
            done.status.success(),
            "`{command}`: {}",
            String::from_utf8_lossy(&done.stderr)
        );
    }
}

/// Gives a node a certificate with a new key.
pub fn rekey(mesh: &Mesh, node: u64) {
    let issue = format!(
        "meshkit-node certs node --ca ca.crt --ca-key ca.key --mesh $MESH --cluster $CLUSTER --node {node} --host 127.0.0.1 \
         --out $CLUSTER/node-{node}/node --force"
    );
    play(mesh, &[issue]);
}

/// Returns a node's certificate expiry samples for one use.
pub fn ends(mesh: &Mesh, node: u64, of: &str) -> Vec<String> {
    let text = caller(mesh, node, Wire::H2, "observe").get("/metrics").ok().text;
    let begin = format!("meshkit_certificate_expiry_seconds{{use=\"{of}\"");
    text.lines()
        .filter(|line| line.starts_with(&begin))
        .map(str::to_owned)
        .collect()
}

fn until_all(mesh: &Mesh, what: &str, is_so: impl Fn(u64) -> bool) {
    wait_until(SOON, what, || mesh.ids().into_iter().all(&is_so)).unwrap();
}

/// SDK clients that write and read continuously, each with a replaceable credential.
struct Load {
    stop: Arc<AtomicBool>,
    callers: Vec<Arc<Working>>,
    threads: Vec<JoinHandle<()>>,
}

struct Working {
    client: Mutex<Client>,
    done: AtomicU64,
    failed: Mutex<Vec<String>>,
}

impl Load {
    fn start(clients: Vec<Client>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let callers: Vec<_> = clients
            .into_iter()
            .map(|client| {
                Arc::new(Working {
                    client: Mutex::new(client),
                    done: AtomicU64::new(0),
                    failed: Mutex::default(),
                })
            })
            .collect();
        let threads = callers.iter().map(|caller| {
            let (caller, stop) = (caller.clone(), stop.clone());
            std::thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    caller.work();
                }
            })
        });
        let threads = threads.collect();
        Self { stop, callers, threads }
    }

    /// Switches one caller to another credential, from its next request on.
    fn switch(&self, caller: usize, client: Client) {
        *self.callers[caller].client.lock().unwrap() = client;
    }

    /// Waits until every caller has made progress with its current credential.
    fn goes_on(&self) {
        let before: Vec<_> = self.callers.iter().map(|c| c.done.load(Ordering::Relaxed)).collect();
        let moved = wait_until(SOON, "the load goes on", || {
            self.callers
                .iter()
                .zip(&before)
                .all(|(caller, before)| caller.done.load(Ordering::Relaxed) >= before + 5)
        });
        self.no_failures();
        moved.unwrap();
    }

    fn no_failures(&self) {
        for (number, caller) in self.callers.iter().enumerate() {
            let failed = caller.failed.lock().unwrap();
            assert!(failed.is_empty(), "caller {number}: {failed:#?}");
        }
    }

    fn stop(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads {
            thread.join().unwrap();
        }
        self.callers
            .iter()
            .map(|caller| caller.done.load(Ordering::Relaxed))
            .sum()
    }
}

impl Working {
    /// Registers a peer and reads it.
    fn work(&self) {
        let client = self.client.lock().unwrap().clone();
        let id = unique("rotated");
        let request = RegisterPeerRequest {
            id: id.clone(),
            endpoints: vec!["127.0.0.1:9000".to_owned()],
            ..RegisterPeerRequest::default()
        };
        let written = wait(client.register_peer(request)).map(drop);
        let read = wait(client.get_peer(proto::v1::GetPeerRequest { id: id.clone() }));
        for failure in [written.err(), read.map(drop).err()].into_iter().flatten() {
            self.failed.lock().unwrap().push(format!("{id}: {failure}"));
        }
        self.done.fetch_add(1, Ordering::Relaxed);
        // Paces the load, because other tests share the machine.
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns an SDK client with a credential in context-file syntax. It trusts the mesh's current CA bundle.
fn sdk(mesh: &Mesh, credential: &str) -> Client {
    let file = mesh.scratch().join(format!("{}.toml", unique("sdk")));
    let bundle = file.with_extension("ca");
    fs::copy(&mesh.info().ca, &bundle).unwrap();
    let text = format!("endpoints = {:?}\nca = {bundle:?}\n{credential}\n", mesh.endpoints());
    fs::write(&file, text).unwrap();
    let flags = api_client::context::Flags {
        context: Some(file),
        ..Default::default()
    };
    let context = api_client::Context::load(&flags, &Default::default()).unwrap();
    api_client::Builder::from_context(&context).unwrap().build().unwrap()
}

fn with_certificate(mesh: &Mesh) -> Client {
    let copy = mesh.scratch().join(unique("ops"));
    for extension in ["crt", "key"] {
        fs::copy(
            dev_file(mesh, &format!("ops.{extension}")),
            copy.with_extension(extension),
        )
        .unwrap();
    }
    let (cert, key) = (copy.with_extension("crt"), copy.with_extension("key"));
    sdk(mesh, &format!("cert = {cert:?}\nkey = {key:?}"))
}

fn with_token(mesh: &Mesh, token: &Path) -> Client {
    sdk(
        mesh,
        &format!("token = {:?}", fs::read_to_string(token).unwrap().trim()),
    )
}

/// Over TCP and over UDP.
const OVER_BOTH: [Wire; 2] = [Wire::H2, Wire::H3];

/// A client with a certificate whose connection stays open.
fn open(mesh: &Mesh, node: u64, wire: Wire, identity: &Identity) -> Caller {
    shown(mesh, node, wire, identity)
        .with("mesh-consistency", "local")
        .kept()
}

/// Returns the status and code of a read. Fails if the connection is closed and cannot be reopened.
fn read(at: &Caller) -> Result<(u16, String), String> {
    let reply = at.try_raw("GET", "/meshkit/peers?limit=1", "", Bytes::new())?;
    Ok((reply.status, reply.str("code").to_owned()))
}

/// A certificate and its key.
type Identity = (Vec<u8>, Vec<u8>);

fn shown(mesh: &Mesh, node: u64, wire: Wire, (cert, key): &Identity) -> Caller {
    let tls = Tls::new(&fs::read(&mesh.info().ca).unwrap(), Some((cert, key)));
    Caller::new(&mesh.node(node).unwrap().api, wire, tls)
}

/// Opens watches with a certificate on every node, over every wire.
fn watch_with(mesh: &Mesh, identity: &Identity) -> Vec<(Wire, JoinHandle<Reply>)> {
    const WIRES: [Wire; 5] = Wire::ALL;
    let open = |node| counted(mesh, node, &["meshkit_api_watches{"]);
    let before: Vec<u64> = mesh.ids().into_iter().map(open).collect();
    let mut watching = Vec::new();
    for node in mesh.ids() {
        for wire in WIRES {
            let at = shown(mesh, node, wire, identity);
            let watch = std::thread::spawn(move || match wire.is_rest() {
                true => at.get("/meshkit/peers:watch?progressInterval=10s"),
                false => {
                    let answer = at.grpc_raw("/meshkit.v1.WatchService/WatchPeers", Bytes::new());
                    Reply::of_stream(answer, String::new())
                }
            });
            watching.push((wire, watch));
        }
    }
    let all = || {
        let mut nodes = mesh.ids().into_iter().zip(&before);
        nodes.all(|(node, before)| open(node) == before + WIRES.len() as u64)
    };
    wait_until(SOON, "all watches to be open", all).unwrap();
    watching
}

/// Asserts that a watch ended with the reason, and with a token that resumes under another certificate.
fn check_ended_and_resumes(mesh: &Mesh, wire: Wire, ended: &Reply, identity: &Identity) {
    let problem = match wire.is_rest() {
        false => ended.json.clone(),
        true => {
            let last = ended.text.rsplit("event: error\n").next().unwrap();
            let data = last.lines().find_map(|line| line.strip_prefix("data: "));
            let data = data.unwrap_or_else(|| panic!("{wire:?}: the stream ended without an error event: {ended:?}"));
            serde_json::from_str(data).unwrap()
        }
    };
    assert_eq!(problem["code"], "credential_expired", "{wire:?}: {ended:?}");
    let token = problem["token"].as_str().unwrap();
    let path = format!("/meshkit/peers:watch?token={token}");
    // A watch lasts for its whole timeout, so only a stalled node gets the long one.
    let resume = |timeout| {
        shown(mesh, leader(mesh), Wire::H2, identity)
            .with("mesh-timeout", timeout)
            .get(&path)
    };
    if !resume("500ms").text.contains("event: begun") {
        let reply = resume("8s");
        assert!(reply.text.contains("event: begun"), "{reply:?}");
    }
}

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

pub fn rotating() -> Options {
    let binding = r#"[{ spiffe = "spiffe://MESH/client/*", scopes = ["mesh.operate"] }]"#;
    Options {
        environment: vec![
            ("MESHKIT_TLS__RELOAD_INTERVAL_MS".to_owned(), "200".to_owned()),
            ("MESHKIT_AUTH__BINDING".to_owned(), binding.replace("MESH", "dev")),
        ],
        ..Options::default()
    }
}

/// Issues the client `ops` a certificate from the current CA.
fn issue_ops(mesh: &Mesh) {
    let issue = "meshkit-node certs client --ca ca.crt --ca-key ca.key --mesh $MESH --name ops --out ops --force";
    play(mesh, &[issue.to_owned()]);
}

pub fn bytes(file: PathBuf) -> Vec<u8> {
    fs::read(file).unwrap()
}

#[test]
fn runbook_rotates_all_credentials_under_load() {
    let mesh = Mesh::start(rotating()).unwrap();
    let steps = runbook();
    let mut steps = steps.iter();
    let mut step = |expected: &str| {
        let (heading, commands) = steps
            .next()
            .unwrap_or_else(|| panic!("{RUNBOOK} has no step `{expected}`"));
        assert!(
            heading.contains(expected),
            "{RUNBOOK}: `{heading}` where `{expected}` was expected"
        );
        play(&mesh, commands);
    };
    issue_ops(&mesh);
    let old_ops = (bytes(dev_file(&mesh, "ops.crt")), bytes(dev_file(&mesh, "ops.key")));
    let load = Load::start(vec![
        with_token(&mesh, &mesh.scratch().join("operate.jwt")),
        with_certificate(&mesh),
    ]);
    load.goes_on();

    // Renews all node certificates, and gives the first node a new key.
    let before: Vec<_> = mesh.ids().iter().map(|&node| ends(&mesh, node, "node")).collect();
    assert!(before.iter().all(|ends| ends.len() == 1), "{before:?}");
    step("Renew a node's certificate");
    until_all(&mesh, "renewed certificates", |node| {
        ends(&mesh, node, "node") != before[usize::try_from(node).unwrap() - 1]
    });
    load.goes_on();

    // Rotates the CA. At first, nodes and clients trust both.
    step("Trust both");
    until_all(&mesh, "two authorities", |node| ends(&mesh, node, "ca").len() == 2);
    load.switch(0, with_token(&mesh, &mesh.scratch().join("operate.jwt")));
    load.switch(1, with_certificate(&mesh));
    load.goes_on();
    let before: Vec<_> = mesh.ids().iter().map(|&node| ends(&mesh, node, "node")).collect();
    step("Issue everything anew");
    until_all(&mesh, "certificates of the new authority", |node| {
        ends(&mesh, node, "node") != before[usize::try_from(node).unwrap() - 1]
    });
    load.switch(1, with_certificate(&mesh));
    load.goes_on();
    // The old client certificate is still accepted.
    let left: Vec<_> = mesh
        .ids()
        .iter()
        .flat_map(|&node| OVER_BOTH.map(|wire| open(&mesh, node, wire, &old_ops)))
        .collect();
    for at in &left {
        assert_eq!(read(at).unwrap(), (200, String::new()));
    }
    let watching = watch_with(&mesh, &old_ops);
    // Once its CA is dropped, it is refused on open and on new connections.
    step("Drop the old one");
    until_all(&mesh, "one authority", |node| ends(&mesh, node, "ca").len() == 1);
    let new_ops = (bytes(dev_file(&mesh, "ops.crt")), bytes(dev_file(&mesh, "ops.key")));
    for (wire, watch) in watching {
        check_ended_and_resumes(&mesh, wire, &watch.join().unwrap(), &new_ops);
    }
    for at in &left {
        match read(at) {
            Ok(answer) => assert_eq!(answer, (401, "unauthenticated".to_owned())),
            Err(closed) => assert!(!closed.contains("no answer"), "{closed}"),
        }
    }
    for (node, wire) in mesh
        .ids()
        .into_iter()
        .flat_map(|node| OVER_BOTH.map(|wire| (node, wire)))
    {
        let new = read(&open(&mesh, node, wire, &old_ops));
        assert!(
            new.is_err(),
            "node {node} lets an old certificate in over {wire:?}: {new:?}"
        );
    }
    load.goes_on();
    // Forwarding between nodes still works.
    let (from, id) = (follower(&mesh), unique("forwarded"));
    caller(&mesh, from, Wire::H2, "operate")
        .with("mesh-route", "forward")
        .call("RegisterPeer", registration(&id))
        .ok();

    // Rotates the token signing key, using SIGHUP.
    let old_token = mesh.info().tokens.operate.clone();
    step("Accept both");
    step("Issue tokens anew");
    let new_token = dev_file(&mesh, "ops.jwt");
    let text = fs::read_to_string(&new_token).unwrap();
    let with = |node: u64, token: &str| {
        let caller = Caller::new(&mesh.node(node).unwrap().api, Wire::H2, tls(&mesh)).bearer(token.trim());
        caller.call("CanI", json!({ "what": "mesh.operate" })).status
    };
    until_all(&mesh, "the new key", |node| with(node, &text) == 200);
    load.switch(0, with_token(&mesh, &new_token));
    load.goes_on();
    step("Drop the old one");
    until_all(&mesh, "the old key refused", |node| with(node, &old_token) == 401);
    load.goes_on();
    assert!(steps.next().is_none(), "{RUNBOOK} has steps that nothing plays");
    load.no_failures();
    let done = load.stop();
    assert!(done >= 70, "only {done} rounds were under way");
    // The context's token is signed with the old key.
    let reader = mesh.scratch().join("read.jwt");
    let token = "meshkit-node certs token --key jwt.key --mesh $MESH --subject reader --scope mesh.read --force --out";
    play(&mesh, &[format!("{token} {}", reader.display())]);
    agreed(&mesh);
    mesh.stop().unwrap();
}

#[test]
fn truncated_files_are_ignored_and_expired_certificates_are_refused() {
    let mesh = Mesh::start(rotating()).unwrap();
    issue_ops(&mesh);
    let node = leader(&mesh);
    let load = Load::start(vec![with_certificate(&mesh)]);

    // This certificate expires while its connection is open.
    let identity = short_lived(&mesh, "ca", Duration::from_secs(6));
    let brief = OVER_BOTH.map(|wire| open(&mesh, node, wire, &identity));
    for brief in &brief {
        assert_eq!(read(brief).unwrap(), (200, String::new()));
    }

    // A truncated CA bundle, a truncated key file, and a missing file.
    let (ca, pem) = (mesh.info().ca.clone(), bytes(mesh.info().ca.clone()));
    let (jwt, public) = (dev_file(&mesh, "jwt.pub"), bytes(dev_file(&mesh, "jwt.pub")));
    fs::write(&ca, &pem[..pem.len() / 2]).unwrap();
    fs::write(&jwt, &public[..public.len() / 2]).unwrap();
    let told = |section: &str, node: u64| {
        let log = fs::read_to_string(&mesh.node(node).unwrap().log).unwrap_or_default();
        let mut lines = log.lines().filter(|line| line.contains("was not reloaded"));
        lines.any(|line| line.contains(section) && line.contains("WARN"))
    };
    until_all(&mesh, "the warning", |node| told("tls", node) && told("auth", node));
    load.goes_on();
    fs::remove_file(&ca).unwrap();
    load.goes_on();
    fs::write(&ca, &pem).unwrap();
    fs::write(&jwt, &public).unwrap();
    load.goes_on();

    for brief in &brief {
        let refused = wait_until(SOON, "credential_expired", || match read(brief) {
            Ok((200, _)) => false,
            Ok(answer) => {
                assert_eq!(answer, (401, "credential_expired".to_owned()));
                true
            }
            Err(closed) => panic!("closed without a response: {closed}"),
        });
        refused.unwrap();
    }
    for wire in OVER_BOTH {
        let again = read(&open(&mesh, node, wire, &identity));
        assert!(
            again.is_err(),
            "an expired certificate is let in over {wire:?}: {again:?}"
        );
    }
    load.stop();
    agreed(&mesh);
    mesh.stop().unwrap();
}
