//! Host names for the nodes of a private network, and two name servers that can fail.

use std::net::{Ipv4Addr, UdpSocket};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use super::{COMMAND_TIMEOUT, Network, ip, namespace};
use crate::error::Doing;
use crate::{Error, process};

pub(super) const DOMAIN: &str = "mesh.test";
const SERVERS: [&str; 2] = ["10.97.0.1", "10.97.0.2"];
/// Shows the text `$2` in place of the file `$1`, in this mount namespace only. The file may be a link into `/run`.
const REPLACE_SCRIPT: &str = r#"file=$(readlink -m "$1") && new=$(mktemp -p /run) && printf %s "$2" >"$new" &&
    case $file in /run/*) mkdir -p "${file%/*}" && touch "$file" ;; esac && mount --bind "$new" "$file""#;

const HEADER_BYTES: usize = 12;
const SERVER_FAILURE: u8 = 2;
const NO_SUCH_NAME: u8 = 3;

/// The behaviour of a name server.
#[derive(Clone, Copy, Debug)]
pub enum DnsMode {
    /// It resolves the nodes' names.
    Answering,
    /// It drops every query.
    Silent,
    /// It answers every query with SERVFAIL.
    Failing,
}

/// A name server. It runs until the test's process ends.
#[derive(Debug, Default)]
pub struct NameServer {
    mode: AtomicU8,
    faults: AtomicU64,
}

impl Network {
    /// Makes the nodes advertise names instead of IP addresses. Returns the name servers, in the order in which
    /// programs ask them. Call it before any node is set up.
    ///
    /// # Errors
    /// `ip` or `mount` fails.
    pub fn use_names(&mut self) -> Result<[Arc<NameServer>; 2], Error> {
        self.has_names = true;
        let servers = SERVERS.map(|address| format!("nameserver {address}\n")).concat();
        for (file, text) in [
            ("/etc/resolv.conf", &*servers),
            ("/etc/nsswitch.conf", "hosts: files dns\n"),
        ] {
            let mut command = Command::new("sh");
            command
                .args(["-c", REPLACE_SCRIPT, "sh", file, text])
                .stdin(Stdio::null());
            process::run(command, COMMAND_TIMEOUT).ok()?;
        }
        for node in 1..=self.nodes {
            ip(&format!(
                "-netns {} route add 10.97.0.0/24 via 10.98.{node}.1",
                namespace(node)
            ))?;
        }
        let [first, second] = SERVERS.map(NameServer::start);
        Ok([first?, second?])
    }
}

impl NameServer {
    fn start(address: &str) -> Result<Arc<Self>, Error> {
        ip(&format!("address add {address}/32 dev lo"))?;
        let socket = UdpSocket::bind((address, 53)).doing("starting a name server")?;
        let server = Arc::new(Self::default());
        let running = Arc::clone(&server);
        std::thread::spawn(move || {
            let mut query = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut query) {
                if let Some(response) = running.respond(&query[..length]) {
                    // The client may have gone.
                    let _ = socket.send_to(&response, client);
                }
            }
        });
        Ok(server)
    }

    /// Sets the behaviour for later queries.
    pub fn set(&self, mode: DnsMode) {
        self.mode.store(mode as u8, Ordering::SeqCst);
    }

    /// Returns the number of queries that it dropped or failed.
    pub fn faults(&self) -> u64 {
        self.faults.load(Ordering::SeqCst)
    }

    /// Returns the response to a query with one question (RFC 1035, section 4.1).
    fn respond(&self, query: &[u8]) -> Option<Vec<u8>> {
        let (mut labels, mut at) = (Vec::new(), HEADER_BYTES);
        while let length @ 1.. = usize::from(*query.get(at)?) {
            labels.push(String::from_utf8_lossy(query.get(at + 1..=at + length)?));
            at += 1 + length;
        }
        let question = query.get(HEADER_BYTES..at + 5)?;
        let mode = self.mode.load(Ordering::SeqCst);
        self.faults
            .fetch_add(u64::from(mode != DnsMode::Answering as u8), Ordering::SeqCst);
        let (code, address) = match address_of(&labels.join(".")) {
            _ if mode == DnsMode::Silent as u8 => return None,
            _ if mode == DnsMode::Failing as u8 => (SERVER_FAILURE, None),
            None => (NO_SUCH_NAME, None),
            // Only a question of type A has an answer.
            Some(address) => (0, question.ends_with(&[0, 1, 0, 1]).then_some(address)),
        };
        let answers = u8::from(address.is_some());
        let header = [query[0], query[1], 0x85, 0x80 | code, 0, 1, 0, answers, 0, 0, 0, 0];
        let mut response = [&header[..], question].concat();
        if let Some(address) = address {
            // The question's name, type A, class IN, a TTL of 0, and four bytes.
            response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
            response.extend(address.octets());
        }
        Some(response)
    }
}

fn address_of(name: &str) -> Option<Ipv4Addr> {
    let (side, node) = name.strip_suffix(DOMAIN)?.strip_suffix('.')?.split_once('-')?;
    match (side, node.parse().ok()?) {
        ("api", node) => Some(Ipv4Addr::new(10, 98, node, 2)),
        ("raft", node) => Some(Ipv4Addr::new(10, 99, 0, node)),
        _ => None,
    }
}
