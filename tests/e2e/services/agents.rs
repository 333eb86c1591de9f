//! Agents and proxies of the built `mesh`, each agent with `agent/tests/plain_service.py` as its service.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    sync::{
        LazyLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use api_client::Client;
use axum::body::{Body, to_bytes};
use harness::{
    Mesh, Running, SOON,
    api::clients::{client, wait},
    free_addresses, root, wait_until,
};
use http::Request;
use hyper_util::{
    client::legacy::{self, connect::HttpConnector},
    rt::TokioExecutor,
};
use proto::v1::{ListShardsRequest, LocateShardRequest, Shard, shard::Status};
use serde_json::Value;

use super::{file, issue_token, run, write_context};

/// A deadline that only a wrong outcome misses, even on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(300);

pub struct Agent {
    pub name: String,
    pub address: String,
    pub admin: String,
    pub process: Running,
}

/// A service with one namespace of the same name.
pub struct Service<'a> {
    pub mesh: &'a Mesh,
    pub name: &'static str,
    pub client: Client,
    /// Holds the service's counters, its list of hooks, and the agents' logs.
    pub folder: PathBuf,
}

impl<'a> Service<'a> {
    pub fn create(mesh: &'a Mesh, name: &'static str, flags: &str) -> Self {
        run(
            mesh,
            format!("namespaces create {name} --wait --service {name} {flags}").trim_end(),
        );
        issue_token(mesh, name, "12h");
        write_context(mesh, name, &format!("token_file = '{name}.jwt'"));
        fs::create_dir(mesh.scratch().join(name)).unwrap();
        Self::open(mesh, name)
    }

    /// Returns a service that exists already.
    pub fn open(mesh: &'a Mesh, name: &'static str) -> Self {
        let (client, folder) = (client(mesh, "admin"), mesh.scratch().join(name));
        Self {
            mesh,
            name,
            client,
            folder,
        }
    }

    /// Starts an agent. `{upstream}` in the flags becomes the service's address. `cache` is the service's own mode.
    pub fn agent(&self, name: &str, flags: &str, cache: &str) -> Agent {
        let [upstream, _] = free_addresses().unwrap();
        let flags = format!("agent --service {} --upstream {{upstream}} {flags}", self.name);
        let (script, port) = (root().join("agent/tests/plain_service.py"), upstream.split(':').nth(1));
        let command = ["--", "python3", text(&script), port.unwrap(), text(&self.folder), cache];
        self.spawn(name, &flags.replace("{upstream}", &upstream), &command)
    }

    pub fn proxy(&self, flags: &str) -> Agent {
        self.spawn("proxy", &format!("proxy --namespace {} {flags}", self.name), &[])
    }

    fn spawn(&self, name: &str, flags: &str, rest: &[&str]) -> Agent {
        let ([address, admin], name) = (free_addresses().unwrap(), format!("{}-{name}", self.name));
        let log = self.folder.join(format!("{name}.log"));
        let mut command = self.mesh.programs().command("mesh");
        command
            .args(flags.split_whitespace())
            .args(["--key", "path:2", "--listen", &address, "--admin", &admin])
            .args(rest)
            .env("MESH_CONTEXT", file(self.mesh, &format!("{}.toml", self.name)))
            .env("MESH_PEER_NAME", &name)
            .env("MESH_RUN_DIR", self.folder.join("run"))
            .stderr(File::create(&log).unwrap());
        let process = Running::start_needed(&name, command).unwrap();
        let is_ready = || try_send("GET", &admin, "/readyz").is_ok();
        let ready = wait_until(3 * SOON, "readiness", is_ready);
        assert!(ready.is_ok(), "{name}: {}", fs::read_to_string(&log).unwrap());
        Agent {
            name,
            address,
            admin,
            process,
        }
    }

    pub fn shards(&self) -> Vec<Shard> {
        let request = ListShardsRequest {
            namespace: self.name.to_owned(),
            limit: 1_000,
            ..ListShardsRequest::default()
        };
        wait(self.client.list_shards(request)).unwrap().message.items
    }

    pub fn locate(&self, key: &str) -> Shard {
        let request = LocateShardRequest {
            namespace: self.name.to_owned(),
            key: key.to_owned(),
        };
        wait(self.client.locate_shard(request)).unwrap().message
    }

    /// Waits until each agent owns at least `each` shards, and none moves.
    pub fn wait_for_owners(&self, agents: &[Agent], each: usize) {
        let is_settled = || {
            let shards = self.shards();
            let owned = |agent: &Agent| shards.iter().filter(|shard| shard.owner == agent.name).count();
            shards.iter().all(|shard| shard.status() == Status::Active)
                && agents.iter().all(|agent| owned(agent) >= each)
                && run(self.mesh, "shards rebalance list --state executing -o name").is_empty()
        };
        wait_until(PATIENCE, "shards on all agents", is_settled).unwrap();
    }

    /// Returns the bodies of all calls to one hook so far.
    pub fn hooks(&self, name: &str) -> Vec<Value> {
        let lines = fs::read_to_string(self.folder.join("hooks")).unwrap_or_default();
        let calls = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        calls.filter(|call| call["hook"] == name).collect()
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Sends a request with forged headers. Returns the body of a response with 200, or else the failure.
pub fn try_send(method: &str, address: &str, path: &str) -> Result<Vec<u8>, String> {
    static CLIENT: LazyLock<legacy::Client<HttpConnector, Body>> =
        LazyLock::new(|| legacy::Client::builder(TokioExecutor::new()).build_http());
    let request = Request::builder()
        .method(method)
        .uri(format!("http://{address}{path}"))
        .header("x-original-method", method)
        .header("mesh-token", "9.9")
        .header("mesh-range", "forged")
        .header("mesh-reader", "forged");
    wait(async {
        let response = CLIENT.request(request.body(Body::empty()).unwrap()).await;
        let (head, body) = response.map_err(|error| format!("{error:?}"))?.into_parts();
        let body = to_bytes(Body::new(body), 10_000).await;
        let body = body.map_err(|error| error.to_string())?;
        match head.status.as_u16() {
            200 => Ok(body.into()),
            status => Err(format!("{status} {}", String::from_utf8_lossy(&body))),
        }
    })
}

/// Sends a request that must succeed, and returns the service's response.
pub fn send(method: &str, to: &Agent, path: &str) -> Value {
    let body = try_send(method, &to.address, path).unwrap_or_else(|why| panic!("{path} at {}: {why}", to.name));
    serde_json::from_slice(&body).unwrap()
}

/// Returns the address to which a gateway would send a request.
pub fn look_up(method: &str, at: &Agent, path: &str) -> String {
    let body = try_send(method, &at.admin, &format!("/locate{path}")).unwrap();
    String::from_utf8(body).unwrap().trim().to_owned()
}

/// Runs `scenario` while `clients` threads call `request` with rising numbers, `rate` times a second in all.
pub fn under_traffic(clients: u32, rate: u32, request: impl Fn(usize) + Sync, scenario: impl FnOnce()) {
    struct EndOnDrop<'a>(&'a AtomicBool);
    impl Drop for EndOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let (is_over, pause) = (&AtomicBool::new(false), Duration::from_secs(clients.into()) / rate);
    let (request, numbers) = (&request, &AtomicUsize::new(0));
    thread::scope(|scope| {
        let _end = EndOnDrop(is_over);
        for _ in 0..clients {
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    let began = Instant::now();
                    request(numbers.fetch_add(1, Ordering::Relaxed));
                    thread::sleep(pause.saturating_sub(began.elapsed()));
                }
            });
        }
        scenario();
    });
}
