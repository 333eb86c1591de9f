//! The programs in `samples/change-management`, against stand-ins for a ticket system and a webhook.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    process::{Command, Stdio},
};

use harness::{
    Mesh, Running, SOON, api::records::register, operator::shell::run, presets::mesh_of_one, root, wait_for, wait_until,
};
use serde_json::{Value, json};

/// An HTTP server on loopback, whose requests the test answers one by one.
struct StandIn(TcpListener);

/// A request that waits for its response.
struct Exchange {
    line: String,
    body: Vec<u8>,
    stream: TcpStream,
}

impl StandIn {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        Self(listener)
    }

    fn url(&self) -> String {
        format!("http://{}/", self.0.local_addr().unwrap())
    }

    fn receive(&self) -> Exchange {
        let (stream, _) = wait_for(SOON, "a request of the sample", || self.0.accept().ok()).unwrap();
        stream.set_read_timeout(Some(SOON)).unwrap();

        let mut reader = BufReader::new(&stream);
        let lines = reader.by_ref().lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        reader.read_exact(&mut body).unwrap();

        let line = head[0].clone();
        Exchange { line, body, stream }
    }
}

impl Exchange {
    fn respond(mut self, status: u16, body: &Value) {
        let body = body.to_string();
        let head = format!(
            "HTTP/1.1 {status} Status\r\nLocation: /moved\r\nContent-Length: {}",
            body.len()
        );
        write!(self.stream, "{head}\r\n\r\n{body}").unwrap();
    }

    fn revision(&self) -> u64 {
        let record: Value = serde_json::from_slice(&self.body).unwrap();
        record["revision"].as_u64().unwrap()
    }
}

fn sample(mesh: &Mesh, program: &str, credential: &str) -> Command {
    let mut command = Command::new("python3");
    command
        .arg(root().join("samples/change-management").join(program))
        .env_clear()
        .env("PATH", mesh.programs().search_path())
        .env("MESH_CONTEXT", mesh.context(credential))
        .current_dir(mesh.scratch())
        .stdin(Stdio::null());
    command
}

fn pending_targets(mesh: &Mesh) -> Vec<String> {
    let page: Value = serde_json::from_str(&run(mesh, "approvals list --status pending --json")).unwrap();
    let requests = page["items"].as_array().unwrap().iter();
    requests
        .map(|request| request["target"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn approver_approves_only_the_change_that_an_approved_ticket_names() {
    let mesh = mesh_of_one();
    run(&mesh, "config set approvals.namespaces.create=admin");
    run(
        &mesh,
        "namespaces create carts --service carts --reason new --ticket OPS-1",
    );
    let tickets = StandIn::start();
    let mut command = sample(&mesh, "approver.py", "admin2");
    command.env("TICKETS_URL", tickets.url());
    let _approver = Running::start(command).unwrap();

    // The program handles one request at a time, so each lookup shows that it has acted on the response before.
    let ticket =
        |approved: bool, target: &str| json!({"approved": approved, "action": "namespaces.create", "target": target});
    let mut lookup = tickets.receive();
    assert_eq!(lookup.line, "GET /?ticket=OPS-1 HTTP/1.1");
    for (status, body) in [
        (503, ticket(true, "namespace/carts")),
        (200, ticket(false, "namespace/carts")),
        (200, ticket(true, "namespace/other")),
    ] {
        lookup.respond(status, &body);
        lookup = tickets.receive();
        assert_eq!(pending_targets(&mesh), ["namespace/carts"], "after {status} {body}");
    }
    lookup.respond(200, &ticket(true, "namespace/carts"));
    wait_until(SOON, "the first approval", || pending_targets(&mesh).is_empty()).unwrap();
    run(&mesh, "namespaces get carts");

    // These requests reach the program as changes, and not in its snapshot.
    run(&mesh, "namespaces create plain --service plain --reason new");
    run(
        &mesh,
        "namespaces create mail --service mail --reason new --ticket OPS-2",
    );
    let lookup = tickets.receive();
    assert_eq!(lookup.line, "GET /?ticket=OPS-2 HTTP/1.1");
    lookup.respond(200, &ticket(true, "namespace/mail"));
    wait_until(SOON, "the second approval", || {
        pending_targets(&mesh) == ["namespace/plain"]
    })
    .unwrap();
    run(&mesh, "namespaces get mail");
}

#[test]
fn webhook_gets_every_audit_record_in_order_through_its_errors_and_a_restart() {
    let mesh = mesh_of_one();
    register(&mesh, "p1");
    let webhook = StandIn::start();
    let start = || {
        let mut command = sample(&mesh, "audit_webhook.py", "observe");
        command.arg("position.txt").env("WEBHOOK_URL", webhook.url());
        Running::start(command).unwrap()
    };

    let first_run = start();
    for status in [500, 302, 200] {
        let delivery = webhook.receive();
        assert_eq!(delivery.revision(), 1);
        delivery.respond(status, &json!({}));
    }

    // The program dies while the webhook has the second record, and has not confirmed it.
    let unconfirmed = webhook.receive();
    assert_eq!(unconfirmed.revision(), 2);
    assert!(fs::exists(mesh.scratch().join("position.txt")).unwrap());
    drop(first_run);

    let _second_run = start();
    run(&mesh, "peers cordon p1 --reason last-change");
    for revision in 2.. {
        let delivery = webhook.receive();
        assert_eq!(delivery.revision(), revision);
        if String::from_utf8_lossy(&delivery.body).contains("last-change") {
            break;
        }
        delivery.respond(200, &json!({}));
    }
}
