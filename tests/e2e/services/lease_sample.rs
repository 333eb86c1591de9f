//! `samples/lease`: a hand-over waits for a request, and the store refuses a write that the network delays until the shard has another owner.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    process::Command,
    sync::mpsc,
    thread::JoinHandle,
};

use harness::{Mesh, Running, SOON, presets::mesh_of_one, wait_for};
use rustix::process::Signal;

struct Sample {
    mesh: Mesh,
    token: String,
}

impl Sample {
    fn new() -> Self {
        let mesh = mesh_of_one();
        mesh.mesh("namespaces create leases --shards 1 --service leases --yes --reason test".split(' '))
            .ok()
            .unwrap();
        let token = mesh.service_token("leases").unwrap();
        Self { mesh, token }
    }

    /// Waits until the table that a command of `mesh` prints has `text` that many times.
    fn wait_until_shown(&self, line: &str, text: &str, count: usize) {
        let is_shown = || {
            self.mesh
                .mesh(line.split(' '))
                .ok()
                .unwrap()
                .stdout
                .matches(text)
                .count()
                == count
        };
        wait_for(SOON, text, || is_shown().then_some(())).unwrap();
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.mesh.programs().command("meshkit-sample-lease");
        command
            .args(arguments)
            .env("MESH_CONTEXT", self.mesh.context("read"))
            .env("MESH_TOKEN", &self.token)
            .env("MESH_RUN_DIR", self.mesh.scratch().join("run"))
            .env("PATH", self.mesh.programs().path("mesh").parent().unwrap());
        command
    }

    /// Starts a server, and returns it with the address that it prints.
    fn start(&self, name: &str, arguments: &[&str]) -> (Running, String) {
        let (mut command, log) = (self.command(arguments), self.mesh.scratch().join(name));
        command.stdout(File::create(&log).unwrap());
        let process = Running::start_needed(name, command).unwrap();
        let address = || {
            Some(
                fs::read_to_string(&log)
                    .ok()?
                    .strip_suffix('\n')?
                    .rsplit_once(' ')?
                    .1
                    .to_owned(),
            )
        };
        (process, wait_for(SOON, name, address).unwrap())
    }

    fn acquire(&self, holder: &str) -> String {
        let output = self.command(&["acquire", "printer", holder, "3600"]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

fn read_line(stream: &TcpStream) -> io::Result<String> {
    stream.set_read_timeout(Some(SOON))?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(line)
}

fn exchange(address: &str, line: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(line.as_bytes())?;
    read_line(&stream)
}

/// Starts a proxy of the store that holds the first write for alice back, and passes it on with its connection.
fn delay_write(store: String) -> (String, mpsc::Receiver<(String, TcpStream)>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (hold, held) = mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let request = read_line(&stream).unwrap_or_default();
            if request.contains("alice") {
                return hold.send((request, stream)).unwrap();
            }
            // The test repeats a request that fails.
            drop(exchange(&store, &request).and_then(|reply| stream.write_all(reply.as_bytes())));
        }
    });
    (address, held)
}

/// Asks one member for the printer until it is the owner, and returns its reply.
fn ask_for_alice(address: String) -> JoinHandle<String> {
    let request = format!("leases leases-{} printer alice 3600\n", address.replace(':', "-"));
    let ask = move || exchange(&address, &request).unwrap_or_default();
    let reply = move || Some(ask()).filter(|reply| !reply.contains("not the owner"));
    std::thread::spawn(move || wait_for(2 * SOON, "the owner's reply", reply).unwrap())
}

#[test]
fn hand_over_waits_for_a_running_request() {
    let sample = Sample::new();
    let (_store, store) = sample.start("store", &["store", "127.0.0.1:0"]);
    let (proxy, held) = delay_write(store.clone());
    let (mut first, address) = sample.start("first", &["serve", "127.0.0.1:0", &proxy]);
    sample.wait_until_shown("shards list", "leases-127", 1);
    let _second = sample.start("second", &["serve", "127.0.0.1:0", &store]);
    sample.wait_until_shown("peers list", "alive", 2);
    let request = ask_for_alice(address);
    let (write, mut connection) = held.recv_timeout(2 * SOON).unwrap();

    first.signal(Signal::TERM).unwrap();
    sample.wait_until_shown("shards list", "stopping", 1);
    let reply = exchange(&store, &write).unwrap();
    connection.write_all(reply.as_bytes()).unwrap();
    assert_eq!(request.join().unwrap(), "ok printer is granted to alice\n");
    assert!(first.wait(2 * SOON).unwrap().success());
    assert_eq!(sample.acquire("bob"), "printer is held by alice\n");
}

#[test]
fn store_refuses_the_delayed_write_of_a_former_owner() {
    let sample = Sample::new();
    let (_store, store) = sample.start("store", &["store", "127.0.0.1:0"]);
    let (proxy, held) = delay_write(store.clone());
    let (mut first, address) = sample.start("first", &["serve", "127.0.0.1:0", &proxy]);
    let request = ask_for_alice(address);
    let (delayed, connection) = held.recv_timeout(2 * SOON).unwrap();
    drop(connection);
    assert!(request.join().unwrap().starts_with("error"));

    let _second = sample.start("second", &["serve", "127.0.0.1:0", &store]);
    first.signal(Signal::TERM).unwrap();
    assert!(first.wait(2 * SOON).unwrap().success());
    assert_eq!(sample.acquire("bob"), "printer is granted to bob\n");

    let reply = exchange(&store, &delayed).unwrap();
    assert!(reply.starts_with("error stale request under token"), "{reply}");
    assert_eq!(sample.acquire("alice"), "printer is held by bob\n");
}

#[test]
fn sentinel_moves_the_shard_of_a_killed_owner_before_any_suspicion() {
    let sample = Sample::new();
    let slow = "config set presence.lease=60s presence.suspect_after=10m --yes";
    let (_store, store) = sample.start("store", &["store", "127.0.0.1:0"]);
    let (mut first, address) = sample.start("first", &["serve", "127.0.0.1:0", &store]);
    assert_eq!(sample.acquire("alice"), "printer is granted to alice\n");
    let reply = exchange(&address, "leases carts-1 printer bob 1\n").unwrap();
    assert_eq!(reply, "error not the owner\n");
    let _second = sample.start("second", &["serve", "127.0.0.1:0", &store]);
    sample.wait_until_shown("peers list", "alive", 2);
    sample.mesh.mesh(slow.split(' ')).ok().unwrap();

    first.signal(Signal::KILL).unwrap();
    first.wait(SOON).unwrap();
    assert_eq!(sample.acquire("bob"), "printer is held by alice\n");
    let leaves = sample
        .mesh
        .mesh("audit list --action peers.leave -o json".split(' '))
        .ok()
        .unwrap();
    assert!(leaves.stdout.contains("its process has exited"), "{}", leaves.stdout);
}
