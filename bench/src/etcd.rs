//! Runs three etcd members on this machine, with TLS on client and peer ports and otherwise default settings.

use std::{
    fs::File,
    net::{Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use api_client::{Endpoint, TlsConnect};
use bytes::Bytes;
use harness::{Programs, Running};
use tonic::{Request, Status};

use crate::{Error, Result, link::Link, load::Target};

pub mod messages;

use messages::{PutRequest, PutResponse, RangeRequest, RangeResponse, StatusRequest, StatusResponse};

/// The error if etcd is not installed.
const INSTALL_HINT: &str = "cannot find etcd: run `apt-get install etcd-server`, or set ETCD to its path";

const MEMBERS: usize = 3;

/// Timeout for the members to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// The running members. Dropping it kills them.
pub struct Cluster {
    /// In the order of `endpoints`. A killed member is `None`.
    members: Vec<Option<Running>>,
    launcher: Launcher,
    endpoints: Vec<Endpoint>,
    tls: Arc<TlsConnect>,
    version: String,
}

/// The arguments that start a member, kept for restarts.
struct Launcher {
    program: PathBuf,
    files: DataPaths,
    /// The client port and the peer port of each member.
    ports: Vec<(u16, u16)>,
    initial_cluster: String,
}

impl Launcher {
    /// Starts a member. etcd ignores the initial cluster if the member already has data.
    fn start(&self, member: usize) -> Result<Running> {
        start_member(
            &self.program,
            &self.files,
            member,
            self.ports[member],
            &self.initial_cluster,
        )
    }
}

struct DataPaths {
    directory: PathBuf,
    ca: PathBuf,
}

impl Cluster {
    /// Starts three members with their data under `directory`, which should be on the mesh's disk. `meshkit-node certs`
    /// creates the certificates, so that both sides use the same key type.
    ///
    /// # Errors
    /// etcd is not installed, or the members do not elect a leader within 30 s.
    pub async fn start(programs: &Programs, directory: &Path) -> Result<Self> {
        let program = find_program()?;
        let files = create_certificates(programs, directory)?;
        let (client_ports, peer_ports) = (free_ports()?, free_ports()?);
        let initial: Vec<_> = peer_ports
            .iter()
            .enumerate()
            .map(|(member, port)| format!("m{member}=https://127.0.0.1:{port}"))
            .collect();
        let ca = read(&files.ca)?;
        let launcher = Launcher {
            program,
            files,
            ports: client_ports.iter().copied().zip(peer_ports).collect(),
            initial_cluster: initial.join(","),
        };
        let members = (0..MEMBERS)
            .map(|member| launcher.start(member).map(Some))
            .collect::<Result<Vec<_>>>()?;
        let tls = TlsConnect::new(Some(&ca), None).map_err(|error| Error::Call {
            doing: "TLS".into(),
            error,
        })?;
        let endpoints = client_ports
            .iter()
            .map(|port| endpoint(*port))
            .collect::<Result<Vec<_>>>()?;
        let mut cluster = Self {
            members,
            launcher,
            endpoints,
            tls: Arc::new(tls),
            version: String::new(),
        };
        cluster.version = cluster.wait_for_leader().await?.1;
        Ok(cluster)
    }

    /// Returns the leader's endpoint and version, once all members respond and one of them leads.
    async fn wait_for_leader(&self) -> Result<(Endpoint, String)> {
        let start = Instant::now();
        loop {
            if let Some(leader) = self.find_leader_once().await {
                return Ok(leader);
            }
            if start.elapsed() > ELECTION_TIMEOUT {
                let logs = self.launcher.files.directory.display();
                return Err(Error::Timeout {
                    what: format!("etcd to elect a leader; logs in {logs}"),
                    seconds: ELECTION_TIMEOUT.as_secs(),
                });
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Returns the client endpoints of all members.
    pub(crate) fn endpoints(&self) -> &[Endpoint] {
        &self.endpoints
    }

    /// Returns `etcdctl`: the one beside `ETCD` if that is a path, or else the one on `PATH`.
    pub(crate) fn etcdctl(&self) -> PathBuf {
        self.launcher.program.with_file_name("etcdctl")
    }

    /// Returns the file of the CA certificate that clients trust.
    pub(crate) fn ca_file(&self) -> &Path {
        &self.launcher.files.ca
    }

    /// Sends SIGKILL to a member, and returns when the process is gone.
    pub(crate) fn kill(&mut self, endpoint: &Endpoint) -> Result<()> {
        let member = self.member_at(endpoint)?;
        // Dropping a process kills it.
        self.members[member] = None;
        Ok(())
    }

    /// Starts a killed member with its data. Does not wait until it is ready.
    pub(crate) fn restart(&mut self, endpoint: &Endpoint) -> Result<()> {
        let member = self.member_at(endpoint)?;
        self.members[member] = Some(self.launcher.start(member)?);
        Ok(())
    }

    fn member_at(&self, endpoint: &Endpoint) -> Result<usize> {
        let member = self.endpoints.iter().position(|other| other == endpoint);
        member.ok_or_else(|| Error::Invalid(format!("cannot find an etcd member at {endpoint}")))
    }

    /// The program's version.
    pub fn version(&self) -> &str {
        &self.version
    }

    /// The members' process ids.
    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().flatten().map(Running::pid).collect()
    }

    /// Returns the TLS settings and the leader's endpoint.
    ///
    /// # Errors
    /// No member leads within 30 s.
    pub async fn leader(&self) -> Result<(Arc<TlsConnect>, Endpoint)> {
        let (endpoint, _) = self.wait_for_leader().await?;
        Ok((Arc::clone(&self.tls), endpoint))
    }

    /// Returns the endpoint and process id of a follower.
    pub async fn follower(&self) -> Option<(Endpoint, u32)> {
        let (leader, _) = self.find_leader_once().await?;
        let index = self.endpoints.iter().position(|endpoint| *endpoint != leader)?;
        Some((
            self.endpoints.get(index)?.clone(),
            self.members.get(index)?.as_ref()?.pid(),
        ))
    }

    /// Returns the leader's endpoint and version, if all members respond and one is the leader.
    async fn find_leader_once(&self) -> Option<(Endpoint, String)> {
        let mut leader = None;
        for endpoint in &self.endpoints {
            let link = Link::open(&self.tls, endpoint).await.ok()?;
            let status: StatusResponse = link
                .unary("/etcdserverpb.Maintenance/Status", Request::new(StatusRequest {}))
                .await
                .ok()?;
            let member = status.header?.member_id;
            if status.leader != 0 && status.leader == member {
                leader = Some((endpoint.clone(), status.version));
            }
        }
        leader
    }
}

/// The load's operations on etcd.
#[derive(Debug, Clone, Copy)]
pub struct Etcd;

impl Target for Etcd {
    async fn put(&self, link: &Link, key: usize, value: String) -> std::result::Result<(), Status> {
        put_at(link, key_name(key), value).await
    }

    async fn get(&self, link: &Link, key: usize) -> std::result::Result<(), Status> {
        let request = RangeRequest {
            key: key_name(key),
            range_end: Bytes::new(),
        };
        let response: RangeResponse = link.unary("/etcdserverpb.KV/Range", Request::new(request)).await?;
        match response.kvs.first() {
            Some(found) if !found.value.is_empty() => Ok(()),
            Some(_) | None => Err(Status::not_found("no value")),
        }
    }
}

pub(crate) async fn put_at(link: &Link, key: Bytes, value: String) -> std::result::Result<(), Status> {
    let value = Bytes::from(value);
    let request = Request::new(PutRequest { key, value, lease: 0 });
    let _: PutResponse = link.unary("/etcdserverpb.KV/Put", request).await?;
    Ok(())
}

pub(crate) fn key_name(key: usize) -> Bytes {
    Bytes::from(format!("bench-{key}"))
}

fn find_program() -> Result<PathBuf> {
    let program = std::env::var_os("ETCD").map_or_else(|| PathBuf::from("etcd"), PathBuf::from);
    let works = Command::new(&program)
        .arg("--version")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    match works {
        Ok(status) if status.success() => Ok(program),
        Ok(_) | Err(_) => Err(Error::Invalid(INSTALL_HINT.to_owned())),
    }
}

fn create_certificates(programs: &Programs, directory: &Path) -> Result<DataPaths> {
    std::fs::create_dir_all(directory).map_err(|error| Error::File {
        path: directory.to_owned(),
        error,
    })?;
    let path = |name: &str| directory.join(name).to_string_lossy().into_owned();
    let (ca, ca_key) = (path("ca.crt"), path("ca.key"));
    programs
        .node(["certs", "ca", "--mesh", "etcd", "--out", path("ca").as_str()])
        .ok()?;
    for member in 0..MEMBERS {
        let (number, out) = ((member + 1).to_string(), path(&format!("m{member}")));
        let mut arguments = vec![
            "certs",
            "node",
            "--ca",
            &ca,
            "--ca-key",
            &ca_key,
            "--mesh",
            "etcd",
            "--cluster",
            "etcd",
        ];
        arguments.extend(["--node", &number, "--host", "127.0.0.1", "--out", &out]);
        programs.node(arguments).ok()?;
    }
    Ok(DataPaths {
        directory: directory.to_owned(),
        ca: PathBuf::from(ca),
    })
}

fn start_member(program: &Path, files: &DataPaths, member: usize, ports: (u16, u16), initial: &str) -> Result<Running> {
    let file = |name: String| files.directory.join(name);
    let (cert, key) = (file(format!("m{member}.crt")), file(format!("m{member}.key")));
    let (client, peer) = (
        format!("https://127.0.0.1:{}", ports.0),
        format!("https://127.0.0.1:{}", ports.1),
    );
    let log = file(format!("m{member}.log"));
    let stdout = File::create(&log).map_err(|error| Error::File {
        path: log.clone(),
        error,
    })?;
    let stderr = stdout.try_clone().map_err(|error| Error::File { path: log, error })?;
    let mut command = die_with_parent(program);
    command
        .args(["--name", &format!("m{member}"), "--data-dir"])
        .arg(file(format!("m{member}.data")))
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
        .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
        .args([
            "--initial-cluster",
            initial,
            "--initial-cluster-state",
            "new",
            "--initial-cluster-token",
            "bench",
        ])
        .arg("--cert-file")
        .arg(&cert)
        .arg("--key-file")
        .arg(&key)
        .arg("--peer-cert-file")
        .arg(&cert)
        .arg("--peer-key-file")
        .arg(&key)
        .arg("--peer-trusted-ca-file")
        .arg(&files.ca)
        .args([
            "--peer-client-cert-auth",
            "--log-level",
            "error",
            "--quota-backend-bytes",
            "8589934592",
        ])
        .env_clear()
        .stdin(Stdio::null())
        .stdout(stdout)
        .stderr(stderr);
    // Keep `PATH`, so that the program is found as in `find_program`.
    if let Some(path) = std::env::var_os("PATH") {
        command.env("PATH", path);
    }
    Ok(Running::start(command)?)
}

/// Returns a command that the kernel kills when this process exits. etcd cannot request that itself, so this uses
/// util-linux's `setpriv` if it is installed.
fn die_with_parent(program: &Path) -> Command {
    let setpriv = Command::new("setpriv")
        .arg("--version")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    if setpriv.is_ok_and(|status| status.success()) {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "--"]).arg(program);
        command
    } else {
        Command::new(program)
    }
}

fn free_ports() -> Result<Vec<u16>> {
    let failed = |error| Error::File {
        path: PathBuf::from("127.0.0.1:0"),
        error,
    };
    // Keep all ports bound until the last is chosen, so that they differ.
    let listeners = (0..MEMBERS)
        .map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
        .collect::<std::io::Result<Vec<_>>>()
        .map_err(failed)?;
    listeners
        .iter()
        .map(|listener| listener.local_addr().map(|address| address.port()).map_err(failed))
        .collect()
}

fn endpoint(port: u16) -> Result<Endpoint> {
    let text = format!("https://127.0.0.1:{port}");
    Endpoint::parse_any(&text).map_err(|error| Error::Connect {
        endpoint: text,
        why: error.to_string(),
    })
}

fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).map_err(|error| Error::File {
        path: path.to_owned(),
        error,
    })
}
