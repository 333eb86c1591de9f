//! Members and routers of both SDKs that keep running while their surroundings change.

pub(crate) mod agents;
mod cache_sample;
mod credentials;
mod cut_leader;
mod dns;
mod elastic;
pub(crate) mod example_peers;
mod exit_proofs;
mod hand_over;
mod instances;
mod layer;
mod leader_faults;
mod lease_sample;
mod leases;
mod lost_join;
mod nodes;
mod overview;
mod peer_joins;
pub(crate) mod regional_crash;
pub(crate) mod reporter;
mod router;
pub(crate) mod serving;
mod stuck_maps;

use std::{
    fs::{self, File},
    future::IntoFuture as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use api_client::{
    Client, Context, Peer, Router,
    context::{Environment, Flags},
    peer::Member,
};
use harness::{
    Mesh, SOON, Scripted,
    api::clients::wait,
    operator::{rotation::play_rotation, shell::run},
    root,
    third_party::clients,
    wait_until,
};

/// The SDKs, which also name their services. Each service has one member, so that every member owns a shard.
pub(crate) const RUST: &str = "rust";
pub(crate) const PYTHON: &str = "python";

/// Defines one test per SDK for each of these functions, which take [`RUST`] or [`PYTHON`].
macro_rules! for_each_sdk {
    ($($test:ident),* $(,)?) => {$(
        mod $test {
            #[test]
            fn rust() {
                super::$test($crate::services::RUST);
            }

            #[test]
            #[cfg_attr(missing = "sdk", ignore = "needs sdk")]
            fn python() {
                super::$test($crate::services::PYTHON);
            }
        }
    )*};
}
use for_each_sdk;

fn shell(mesh: &Mesh, command: &str) {
    play_rotation(mesh, &[command.to_owned()]);
}

fn shorten_leases(mesh: &Mesh) {
    let leases = "presence.lease=3s presence.suspect_after=2s presence.drift=200ms";
    run(
        mesh,
        &format!("config set {leases} rebalance.ramp=0s presence.silent_percent=100 --yes"),
    );
}

/// Returns the path of a file beside the mesh's CA.
fn file(mesh: &Mesh, name: &str) -> PathBuf {
    mesh.info().ca.with_file_name(name)
}

/// Writes the context `NAME.toml` with a credential in that file's syntax, and returns its path.
fn write_context(mesh: &Mesh, name: &str, credential: &str) -> PathBuf {
    let (path, endpoints) = (file(mesh, &format!("{name}.toml")), mesh.endpoints());
    fs::write(
        &path,
        format!("endpoints = {endpoints:?}\nca = 'ca.crt'\n{credential}\n"),
    )
    .unwrap();
    path
}

fn issue_token(mesh: &Mesh, service: &str, ttl: &str) {
    let arguments = format!("--service {service} --ttl {ttl} --out {service}.jwt --force");
    shell(
        mesh,
        &format!("meshkit-node certs token --key jwt.key --mesh $MESH {arguments}"),
    );
}

fn create_namespace(mesh: &Mesh, service: &str) {
    run(
        mesh,
        &format!("namespaces create {service} --service {service} --shards 1 --yes"),
    );
}

/// Creates the namespace, the token `SERVICE.jwt` and the context of a service.
fn create_with_token(mesh: &Mesh, service: &str) {
    create_namespace(mesh, service);
    issue_token(mesh, service, "12h");
    write_context(mesh, service, &format!("token_file = '{service}.jwt'"));
}

fn client_of(context: &Path) -> Client {
    let flags = Flags {
        context: Some(context.to_owned()),
        ..Flags::default()
    };
    Client::new(&Context::load(&flags, &Environment::default()).unwrap()).unwrap()
}

/// The only member of a service, and a router of it.
enum Service {
    Rust {
        client: Client,
        member: Member,
        router: Router,
        warnings: Vec<String>,
    },
    Python {
        process: Scripted,
        log: PathBuf,
    },
}

impl Service {
    fn rust(service: &str, context: &Path) -> Self {
        let client = client_of(context);
        let join = Peer::join(service, "127.0.0.1:1").client(client.clone());
        Self::Rust {
            member: wait(join.into_future()).unwrap(),
            router: wait(Router::connect(service).client(client.clone()).into_future()).unwrap(),
            client,
            warnings: Vec::new(),
        }
    }

    fn python(service: &str, context: &Path) -> Self {
        let log = context.with_extension("log");
        let mut command = python();
        command.arg("api/python/tests/service.py").arg(context).arg(service);
        command.stderr(File::create(&log).unwrap());
        let process = Scripted::start_needed(&format!("the service {service}"), command).unwrap();
        Self::Python { process, log }
    }

    /// Returns the mesh epochs of the member's claim and of the router's confirmed route; 0 for one that is missing.
    fn epochs(&mut self) -> [u64; 2] {
        match self {
            Self::Rust { member, router, .. } => {
                let route = router.owner("key").ok().filter(|route| !route.believed());
                let tokens = [
                    member.claim("key").map(|claim| claim.token),
                    route.map(|route| route.token()),
                ];
                tokens.map(|token| token.map_or(0, |token| token.mesh_epoch))
            }
            Self::Python { process, .. } => {
                let line = process.ask("", Duration::MAX).unwrap_or_default();
                let Some((claim, route)) = line.trim().split_once(' ') else {
                    panic!("the Python process has ended:\n{}", self.log());
                };
                [claim, route].map(|epoch| epoch.parse().unwrap())
            }
        }
    }

    /// Returns the warnings so far.
    fn log(&mut self) -> String {
        match self {
            Self::Rust { client, warnings, .. } => {
                warnings.extend(client.take_credential_warnings());
                warnings.join("\n")
            }
            Self::Python { log, .. } => fs::read_to_string(log).unwrap(),
        }
    }
}

fn python() -> Command {
    clients("sdk");
    let mut command = Command::new(root().join("scripts/python.sh"));
    command.current_dir(root());
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("MESH_")) {
        command.env_remove(name);
    }
    command
}

/// Running services, with their names.
struct Services(Vec<(String, Service)>);

impl Services {
    /// Starts each service with the context of its name, in the SDK that its name begins with. Waits until all serve.
    fn start(mesh: &Mesh, names: &[&str]) -> Self {
        let started = names.iter().map(|name| {
            let context = file(mesh, &format!("{name}.toml"));
            let service = match name.starts_with(PYTHON) {
                true => Service::python(name, &context),
                false => Service::rust(name, &context),
            };
            ((*name).to_owned(), service)
        });
        let mut services = Self(started.collect());
        services.wait_until_serving(0);
        services
    }

    #[track_caller]
    fn wait_until(&mut self, what: &str, holds: impl Fn(&mut Service) -> bool) {
        for (name, service) in &mut self.0 {
            let held = wait_until(2 * SOON, what, || holds(service));
            assert!(
                held.is_ok(),
                "{name}: no {what}; epochs {:?}\n{}",
                service.epochs(),
                service.log()
            );
        }
    }

    /// Waits until every member serves and every router is confirmed, under an epoch after `epoch`.
    #[track_caller]
    fn wait_until_serving(&mut self, epoch: u64) {
        self.wait_until("claim and route", |service| {
            service.epochs().iter().all(|seen| *seen > epoch)
        });
    }

    #[track_caller]
    fn wait_for_warning(&mut self, text: &str) {
        self.wait_until(text, |service| service.log().contains(text));
    }

    /// Returns the latest epoch of any claim or route.
    fn epoch(&mut self) -> u64 {
        self.0
            .iter_mut()
            .flat_map(|(_, service)| service.epochs())
            .max()
            .unwrap()
    }

    /// Kills the only node until all leases and routes have lapsed, so that only new connections can restore them.
    #[track_caller]
    fn interrupt(&mut self, mesh: &mut Mesh) {
        mesh.kill(1).unwrap();
        self.wait_until("outage", |service| service.epochs() == [0, 0]);
        mesh.restart(1).unwrap();
    }
}

/// Returns the error of a Python client's first call, which must fail.
fn python_error(context: &Path) -> String {
    let program = "import sys, meshkit; meshkit.Client(sys.argv[1]).list_peers()";
    let output = python().args(["-c", program]).arg(context).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{stderr}");
    stderr
        .lines()
        .find(|line| line.starts_with("meshkit.MeshError"))
        .unwrap_or(&stderr)
        .to_owned()
}
