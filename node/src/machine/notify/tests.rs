//! Tests with a fake service manager, an in-memory node, and a disk that can hang.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex};

use raft::testing::{Disks, Engines, Network, WriteHooks, config, endpoint, start_node, with_write_hooks};
use statemachine::{InitMesh, NodeId, Origin, Request, TimelineId};
use tokio::time::Instant;

use super::*;

/// The manager's watchdog timeout.
const WATCHDOG: Duration = Duration::from_millis(300);

/// Blocks writes while it is shut, like a hung disk.
#[derive(Default)]
struct WriteGate {
    shut: Mutex<bool>,
    opened: Condvar,
    /// True once a write has blocked.
    stuck: AtomicBool,
}

impl WriteGate {
    fn shut(&self, shut: bool) {
        *self.shut.lock().unwrap() = shut;
        self.opened.notify_all();
    }
}

impl WriteHooks for WriteGate {
    fn before_write(&self) {
        let gate = self.shut.lock().unwrap();
        self.stuck.fetch_or(*gate, Ordering::Relaxed);
        drop(self.opened.wait_while(gate, |shut| *shut).unwrap());
    }
}

/// The manager's end of the socket.
struct FakeManager {
    socket: UnixDatagram,
    _directory: tempfile::TempDir,
}

impl FakeManager {
    fn start() -> (Self, Manager) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_nonblocking(true).unwrap();
        let manager = Manager::new(path.as_os_str(), Some(WATCHDOG)).unwrap();
        let listening = Self {
            socket,
            _directory: directory,
        };
        (listening, manager)
    }

    /// Returns the next message without waiting, if there is one.
    fn try_receive(&self) -> Option<String> {
        let mut message = [0; 4096];
        let length = self.socket.recv(&mut message).ok()?;
        Some(String::from_utf8(message[..length].to_vec()).unwrap())
    }

    /// Waits for a message that contains `what`.
    async fn wait_for(&self, what: &str) -> String {
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            match self.try_receive() {
                Some(message) if message.contains(what) => return message,
                Some(_) => {}
                None => {
                    assert!(Instant::now() < deadline, "{what} was never sent");
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            }
        }
    }
}

fn begin() -> Request {
    let command = InitMesh {
        mesh: raft::testing::identity(1).mesh,
        cluster: raft::testing::identity(1).cluster,
        timeline: TimelineId(1),
        settings: statemachine::record::Overrides::new(),
        feature_level: statemachine::FEATURE_LEVEL,
    };
    Request {
        origin: Origin::system("init", NodeId(1), 0),
        conditions: Default::default(),
        command: command.into(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_watchdog_is_fed_while_entries_are_applied_and_not_while_apply_is_stuck() {
    let disks = Disks::default().open();
    let gate = Arc::new(WriteGate::default());
    let engines = Engines {
        log: disks.log,
        state: with_write_hooks(disks.state, gate.clone()),
    };
    let handle = start_node(&Network::default(), 1, engines, config()).await.unwrap();
    let (listening, manager) = FakeManager::start();
    let reporting = manager.start_reporting(handle.clone());

    // Without a cluster, the node is not ready and extends its start timeout.
    let waiting = listening.wait_for("EXTEND_TIMEOUT_USEC=30000000").await;
    assert!(
        waiting.contains("STATUS=node 1: waiting to be contacted by its cluster"),
        "{waiting}"
    );
    let deadline = Instant::now() + Duration::from_secs(20);
    handle
        .initialize(vec![(NodeId(1), endpoint(1))], deadline)
        .await
        .unwrap();
    let ready = listening.wait_for("READY=1").await;
    assert!(ready.contains("STATUS=node 1: leads, term"), "{ready}");

    // The watchdog is notified both while idle and while applying.
    for _ in 0..3 {
        listening.wait_for("WATCHDOG=1").await;
    }
    handle.propose(begin(), deadline).await.unwrap();
    listening.wait_for("WATCHDOG=1").await;

    // The state store hangs. Timers and the Raft core keep running, but the apply loop does not.
    gate.shut(true);
    let stuck = tokio::spawn({
        let handle = handle.clone();
        async move { handle.propose(begin(), Instant::now() + Duration::from_secs(60)).await }
    });
    while !gate.stuck.load(Ordering::Relaxed) {
        assert!(Instant::now() < deadline, "nothing is applied");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // A probe that completed before the hang may still cause a notification.
    tokio::time::sleep(WATCHDOG * 2).await;
    while listening.try_receive().is_some() {}
    tokio::time::sleep(WATCHDOG * 4).await;
    let mut messages = std::iter::from_fn(|| listening.try_receive());
    assert!(
        messages.all(|message| !message.contains("WATCHDOG=1")),
        "a stuck node feeds its watchdog"
    );
    assert!(!stuck.is_finished());

    // The store recovers, and notifications resume.
    gate.shut(false);
    listening.wait_for("WATCHDOG=1").await;
    stuck.await.unwrap().unwrap();
    drop(reporting);
    manager.report_stopping("asked\nto");
    assert_eq!(listening.wait_for("STOPPING=1").await, "STOPPING=1\nSTATUS=asked to");
    handle.shutdown(Duration::from_secs(10)).await.unwrap();
}

#[tokio::test]
async fn missing_manager_does_not_block_and_abstract_socket_works() {
    let directory = tempfile::tempdir().unwrap();
    let nowhere = directory.path().join("missing");
    let manager = Manager::new(nowhere.as_os_str(), None).unwrap();
    manager.report_stopping("asked to");
    let long = "x".repeat(200);
    assert!(
        Manager::new(OsStr::new(&long), None).is_err(),
        "longer than an address may be"
    );

    // The abstract namespace.
    let name = format!("@meshkit-notify-{}", std::process::id());
    let address = SocketAddr::from_abstract_name(&name.as_bytes()[1..]).unwrap();
    let socket = UnixDatagram::bind_addr(&address).unwrap();
    Manager::new(OsStr::new(&name), None)
        .unwrap()
        .report_stopping("asked to");
    let mut message = [0; 64];
    socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let length = socket.recv(&mut message).unwrap();
    assert_eq!(&message[..length], b"STOPPING=1\nSTATUS=asked to");
}
