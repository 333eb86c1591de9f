//! Relays in front of the nodes' Raft ports. They delay bytes, and never drop or change any.

use std::{
    collections::BTreeSet,
    fs,
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use crate::{Mesh, SOON, free_addresses};

/// The relays of one mesh.
#[derive(Clone, Default)]
pub struct Relays(Arc<Gates>);

/// The bytes from one node to another, on the connections that one of them has opened.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Flow {
    Requests(u64, u64),
    Responses(u64, u64),
}

#[derive(Default)]
struct Gates {
    closed: Mutex<BTreeSet<Flow>>,
    opened: Condvar,
    late_bytes: AtomicUsize,
}

impl Relays {
    /// Restarts every node on another Raft port, and starts a relay on its advertised one.
    pub fn insert(mesh: &mut Mesh) -> Self {
        mesh.kill_all().unwrap();
        let mut ports = Vec::new();
        for node in mesh.ids() {
            let [listen, _] = free_addresses().unwrap();
            let advertised = TcpListener::bind(&mesh.node(node).unwrap().raft).unwrap();
            mesh.restart_with(node, &[("MESHKIT_RAFT__LISTEN", listen.as_ref())])
                .unwrap();
            ports.push((node, advertised, listen));
        }
        let process = |node| (node, mesh.node(node).unwrap().pid);
        let (relays, processes) = (Self::default(), Vec::from_iter(mesh.ids().into_iter().map(process)));
        for (node, advertised, listen) in ports {
            let processes = processes.clone();
            relays.serve(node, advertised, listen, move |near| dialler(near, &processes));
        }
        for node in mesh.ids() {
            mesh.wait_ready(node, SOON).unwrap();
        }
        relays
    }

    /// Relays the connections that arrive at `advertised` to the Raft port of `node`, in the background. `dialler`
    /// returns the node that opened a connection.
    pub fn serve(
        &self,
        node: u64,
        advertised: TcpListener,
        listen: String,
        dialler: impl Fn(&TcpStream) -> Option<u64> + Send + 'static,
    ) {
        let relays = self.clone();
        thread::spawn(move || {
            for near in advertised.incoming().flatten() {
                if let (Some(dialler), Ok(far)) = (dialler(&near), TcpStream::connect(&listen)) {
                    relays.copy(
                        near.try_clone().unwrap(),
                        far.try_clone().unwrap(),
                        Flow::Requests(dialler, node),
                    );
                    relays.copy(far, near, Flow::Responses(node, dialler));
                }
            }
        });
    }

    /// Returns a lower bound on the number of bytes that were delayed so far.
    pub fn late_bytes(&self) -> usize {
        self.0.late_bytes.load(Ordering::Relaxed)
    }

    /// Delays all bytes from one node to another.
    pub fn delay(&self, from: u64, to: u64) {
        self.0
            .closed
            .lock()
            .unwrap()
            .extend([Flow::Requests(from, to), Flow::Responses(from, to)]);
    }

    /// Ends [`Relays::delay`], and delivers the delayed bytes.
    pub fn deliver(&self, from: u64, to: u64) {
        self.0.closed.lock().unwrap().remove(&Flow::Requests(from, to));
        self.deliver_responses(from, to);
    }

    /// Ends [`Relays::delay`] only for responses.
    pub fn deliver_responses(&self, from: u64, to: u64) {
        self.0.closed.lock().unwrap().remove(&Flow::Responses(from, to));
        self.0.opened.notify_all();
    }

    /// Copies one direction of a connection in the background.
    fn copy(&self, mut from: TcpStream, mut to: TcpStream, flow: Flow) {
        let gates = self.0.clone();
        to.set_nodelay(true).unwrap();
        thread::spawn(move || {
            let mut buffer = [0; 16 << 10];
            while let Ok(count @ 1..) = from.read(&mut buffer) {
                let closed = gates.closed.lock().unwrap();
                if closed.contains(&flow) {
                    gates.late_bytes.fetch_add(count, Ordering::Relaxed);
                }
                drop(gates.opened.wait_while(closed, |closed| closed.contains(&flow)));
                if to.write_all(&buffer[..count]).is_err() {
                    break;
                }
            }
            to.shutdown(Shutdown::Both).ok();
        });
    }
}

/// Returns the node whose process owns the other end of an accepted connection.
fn dialler(accepted: &TcpStream, processes: &[(u64, u32)]) -> Option<u64> {
    let ends = [accepted.peer_addr().ok()?, accepted.local_addr().ok()?].map(|end| format!(":{:04X}", end.port()));
    let table = fs::read_to_string("/proc/self/net/tcp").unwrap();
    let mut rows = table.lines().map(|row| Vec::from_iter(row.split_whitespace()));
    let row = rows.find(|row| row[1].ends_with(&ends[0]) && row[2].ends_with(&ends[1]))?;
    let socket = format!("socket:[{}]", row[9]);
    let owns = |pid: u32| {
        let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == socket.as_str()))
    };
    processes.iter().find(|(_, pid)| owns(*pid)).map(|(node, _)| *node)
}
