//! One process of a service in either SDK, which a test can send requests to, stop or kill.

use std::{
    fs::{self, File},
    path::PathBuf,
};

use harness::{Mesh, Running, SOON, Scripted, Signal, wait_until};

use super::{
    PYTHON,
    agents::{Agent, Service, try_send},
    file, python,
};

/// An agent for the Rust SDK, or `api/python/tests/service.py`. Both keep their exit proofs in [`run_dir`].
pub(super) struct Instance {
    pub name: String,
    log: PathBuf,
    program: Program,
}

enum Program {
    Agent(Agent),
    Python(Scripted),
}

impl Instance {
    /// Starts a process in the SDK that names the service, and waits until it has joined.
    pub fn start(service: &Service, name: &str) -> Self {
        let peer = format!("{}-{name}", service.name);
        let log = service.folder.join(format!("{peer}.log"));
        let program = if service.name == PYTHON {
            let mut command = python();
            command
                .arg("api/python/tests/service.py")
                .arg(file(service.mesh, "python.toml"))
                .arg(PYTHON)
                .env("MESH_PEER_NAME", &peer)
                .env("MESH_RUN_DIR", run_dir(service))
                .stderr(File::create(&log).unwrap());
            let mut process = Scripted::start_needed(&peer, command).unwrap();
            process.ask("", 3 * SOON).unwrap();
            Program::Python(process)
        } else {
            // A request must not outwait a lapse of the lease.
            Program::Agent(service.agent(name, "--cache none --hold 1ms", "none"))
        };

        Self {
            name: peer,
            log,
            program,
        }
    }

    /// Sends one request, and returns true if it was served.
    pub fn serves(&mut self) -> bool {
        match &mut self.program {
            Program::Agent(agent) => try_send("POST", &agent.address, "/count/key").is_ok(),
            Program::Python(process) => !process.ask("", SOON).unwrap().starts_with("0 "),
        }
    }

    #[track_caller]
    pub fn wait_until_serving(&mut self) {
        let served = wait_until(2 * SOON, "a served request", || self.serves());
        assert!(served.is_ok(), "{} does not serve:\n{}", self.name, self.log());
    }

    /// Asks the process to hand its shards over and leave, and waits for its exit.
    pub fn stop(&mut self) {
        match &mut self.program {
            Program::Agent(agent) => agent.process.signal(Signal::TERM).unwrap(),
            Program::Python(process) => process.close_input(),
        }
        let status = self.process().wait(2 * SOON).unwrap();
        // An agent exits with the code of its server, which `SIGTERM` has ended.
        let expected = if matches!(self.program, Program::Agent(_)) {
            143
        } else {
            0
        };
        assert_eq!(status.code(), Some(expected), "{}", self.log());
    }

    pub fn kill(&mut self) {
        self.process().signal(Signal::KILL).unwrap();
    }

    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    fn process(&mut self) -> &mut Running {
        match &mut self.program {
            Program::Agent(agent) => &mut agent.process,
            Program::Python(process) => &mut process.running,
        }
    }
}

pub(super) fn run_dir(service: &Service) -> PathBuf {
    service.folder.join("run")
}

/// Returns the audit records about a peer, as one node has them.
pub(super) fn history(mesh: &Mesh, node: u64, peer: &str) -> String {
    let target = format!("peer/{peer}");
    let output = mesh.mesh_at(node, ["audit", "list", "--target", &target, "-o", "json"]);
    output.unwrap().stdout
}

/// Waits until a sentinel has reported the peer's exit. The end of a lease leaves another record.
#[track_caller]
pub(super) fn wait_for_exit_report(mesh: &Mesh, node: u64, peer: &str) {
    let is_reported = || history(mesh, node, peer).contains("its process has exited");
    let reported = wait_until(SOON, "the report of an exit", is_reported);
    assert!(reported.is_ok(), "{}", history(mesh, node, peer));
}
