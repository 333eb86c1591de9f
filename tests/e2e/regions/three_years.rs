//! Two regions, a witness and their services live through years on the test clock, with and without the yearly list.

use std::{collections::BTreeSet, fs, future::IntoFuture as _, path::PathBuf, sync::Arc, thread, time::Duration};

use api_client::{
    Client, Context, Peer, Router,
    context::{Environment, Flags},
    peer::Member,
};
use harness::{
    Clock, Output, RegionOptions, Regions, SOON, Site,
    api::{
        clients::wait,
        load::Load,
        records::{peer_request, unique},
    },
    operator::{runbooks::commands_of, shell::sh},
    wait_until,
};
use serde_json::Value;
use tempfile::TempDir;

/// `orders` runs all the time, and `billing` is deployed again and again.
const SERVICES: [&str; 2] = ["orders", "billing"];
const HOSTS: [&str; 7] = [
    "dev-1/1", "dev-1/2", "dev-1/3", "dev-2/1", "dev-2/2", "dev-2/3", "witness",
];
/// A running client uses a token's old file for at most this long, by the machine's clock.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The nodes, the witness and every command share one clock. The SDK in this process has the machine's.
struct World {
    regions: Regions,
    clock: Clock,
    _clock_folder: TempDir,
}

impl World {
    /// Starts a mesh whose certificates and tokens all last 365 days.
    fn start() -> Self {
        let clock_folder = tempfile::tempdir().unwrap();
        let clock = Clock::make(clock_folder.path()).unwrap();
        let variables = clock.environment();
        let options = RegionOptions {
            nodes: 3,
            environment: variables
                .map(|(name, value)| (name.to_owned(), value.display().to_string()))
                .into(),
            ..RegionOptions::default()
        };
        let world = Self {
            regions: Regions::start(options).unwrap(),
            clock,
            _clock_folder: clock_folder,
        };

        world.issue("admin", "--subject admin --scope mesh.admin");
        for service in SERVICES {
            world.issue(service, &format!("--service {service}"));
            world.run(&format!(
                "mesh namespaces create {service} --service {service} --shards 1 --yes"
            ));
        }
        world
    }

    fn file(&self, name: &str) -> PathBuf {
        self.regions.region(0).info().ca.with_file_name(name)
    }

    /// Writes the token `NAME.jwt`, and the context `NAME-context.toml`.
    fn issue(&self, name: &str, flags: &str) {
        self.run(&format!(
            "meshkit-node certs token --key jwt.key --mesh $MESH {flags} --ttl 365d --out {name}.jwt --force"
        ));
        let endpoints = self.regions.region(0).endpoints();
        let context = format!("endpoints = {endpoints:?}\nca = 'ca.crt'\ntoken_file = '{name}.jwt'\n");
        fs::write(self.file(&format!("{name}-context.toml")), context).unwrap();
    }

    fn client(&self, name: &str) -> Client {
        let flags = Flags {
            context: Some(self.file(&format!("{name}-context.toml"))),
            ..Flags::default()
        };
        Client::new(&Context::load(&flags, &Environment::default()).unwrap()).unwrap()
    }

    /// Runs a line in the operator's folder. `$HOST` is a node of the passive region.
    fn sh(&self, line: &str) -> Output {
        let mesh = self.regions.region(0);
        let context = self.file("admin-context.toml");
        let mut variables = vec![
            ("MESH", mesh.info().mesh.as_str()),
            ("HOST", self.regions.nodes(1)[0].address()),
            ("MESH_CONTEXT", context.to_str().unwrap()),
        ];
        variables.extend(
            self.clock
                .environment()
                .map(|(name, value)| (name, value.to_str().unwrap())),
        );
        sh(mesh, &self.file(""), line, &variables)
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        self.sh(line).ok().unwrap().stdout
    }

    fn go_to_day(&self, day: i64) {
        self.clock.set(day * 86_400).unwrap();
    }

    /// Types the manual's yearly list, with its last line once for each service.
    fn do_the_yearly_list(&self) {
        let mut lines = commands_of("operating/routine.md#each-year");
        lines.push(lines.last().unwrap().replace("orders", "billing"));
        let printed: String = lines.iter().map(|line| self.run(line)).collect();
        assert!(
            HOSTS.iter().all(|host| printed.contains(&format!("renewed {host} "))),
            "{printed}"
        );
    }

    fn join(&self, service: &str) -> Member {
        let member = wait(
            Peer::join(service, "127.0.0.1:1")
                .client(self.client(service))
                .into_future(),
        )
        .unwrap();
        wait_until(SOON, "the shard", || member.claim("key").is_some()).unwrap();
        member
    }

    /// Starts a process of `billing`, waits until it serves, and stops it.
    fn deploy(&self) {
        wait(self.join("billing").stop()).unwrap();
    }

    /// Starts writes by the admin, and requests that a router sends to the owner of a key of `orders`.
    fn start_requests(&self, owner: &Arc<Member>) -> Load {
        let mut load = Load::default();
        let admin = self.client("admin");
        load.add(Duration::from_millis(50), move |_| {
            let written = wait(admin.register_peer(peer_request(&unique("load"))));
            written.map(drop).map_err(|error| format!("{error:?}"))
        });

        let router = wait(Router::connect("orders").client(self.client("orders")).into_future()).unwrap();
        let owner = Arc::clone(owner);
        load.add(Duration::from_millis(20), move |_| {
            let route = router.owner("key").map_err(|error| error.to_string())?;
            let claim = owner.claim("key").ok_or("the owner has lost its lease")?;
            (claim.token == route.token())
                .then_some(())
                .ok_or_else(|| "the route is outdated".to_owned())
        });
        load
    }

    /// Waits until the status lists all hosts and both services, and gives each credential but the CA this severity.
    #[track_caller]
    fn wait_for_severity(&self, severity: &str) -> Value {
        let services = SERVICES.map(|service| format!("spiffe://dev/service/{service}"));
        let expected = BTreeSet::from_iter(
            HOSTS
                .into_iter()
                .chain(["admin"])
                .chain(services.iter().map(String::as_str)),
        );

        let mut status = Value::Null;
        let seen = wait_until(SOON, severity, || {
            status = serde_json::from_str(&self.sh("mesh status -o json").stdout).unwrap_or_default();
            let listed = status["credentials"].as_array().into_iter().flatten();
            let matching = listed.filter(|one| one["kind"] != "ca_certificate" && one["severity"] == severity);
            BTreeSet::from_iter(matching.filter_map(|one| one["holder"].as_str())) == expected
        });
        assert!(seen.is_ok(), "not all are `{severity}`: {status:#}");
        status
    }

    /// Stands for the call that a running process makes every hour, which the steps of the clock skip.
    fn present_token_of_orders(&self) {
        self.run("mesh --token-file orders.jwt auth can-i --list");
    }
}

fn severities_of_findings(status: &Value) -> BTreeSet<&str> {
    let findings = status["findings"].as_array().into_iter().flatten();
    let expiring = findings.filter(|one| one["name"] == "CREDENTIAL_EXPIRES");
    expiring.filter_map(|one| one["severity"].as_str()).collect()
}

#[test]
fn no_request_fails_in_three_years_with_only_the_yearly_list() {
    let mut world = World::start();
    let owner = Arc::new(world.join("orders"));
    let load = world.start_requests(&owner);

    // The operator first acts on the warning, and from then on every 365 days.
    let renewals = [340, 705, 1_070];
    let days = BTreeSet::from_iter((30..=1_110).step_by(30).chain(renewals));
    for day in days {
        world.go_to_day(day);
        world.deploy();
        world.present_token_of_orders();
        world.wait_for_severity(if day == renewals[0] { "warning" } else { "" });

        if renewals.contains(&day) {
            load.goes_on("requests before the renewal");
            world.do_the_yearly_list();
            // The next step of the test clock would stretch that moment to weeks.
            thread::sleep(TOKEN_CHECK_INTERVAL);
            world.deploy();
            assert_eq!(severities_of_findings(&world.wait_for_severity("")), BTreeSet::new());
        }
        load.goes_on(&format!("requests on day {day}"));
    }
    load.end();

    // The files in the configuration's folder expired two years ago.
    for site in [Site::Witness, Site::Region(1)] {
        world.regions.kill(site).unwrap();
        world.regions.restart(site).unwrap();
    }
    wait_until(SOON, "a failover to the restarted region", || {
        world
            .sh("mesh clusters promote dev-2 --confirm dev-2 --reason drill")
            .success()
    })
    .unwrap();
    world.deploy();
}

#[test]
fn without_the_list_a_critical_finding_comes_a_week_before_the_outage_and_the_list_ends_it() {
    let world = World::start();
    let owner = Arc::new(world.join("orders"));
    let load = world.start_requests(&owner);

    for (day, severity) in [(334, ""), (336, "warning"), (357, "critical"), (364, "critical")] {
        world.go_to_day(day);
        world.deploy();
        world.present_token_of_orders();
        let status = world.wait_for_severity(severity);

        assert_eq!(
            severities_of_findings(&status).first().copied().unwrap_or_default(),
            severity
        );
        assert_eq!(status["health"] == "unhealthy", severity == "critical", "{status:#}");
        load.goes_on(&format!("requests on day {day}"));
    }
    assert!(!world.sh("mesh status").success());
    load.end();

    world.go_to_day(366);
    wait_until(SOON, "the outage", || owner.claim("key").is_none()).unwrap();

    world.do_the_yearly_list();
    wait_until(2 * SOON, "the service to resume", || owner.claim("key").is_some()).unwrap();
    world.deploy();
    for (region, entries) in [(0, 4), (1, 3)] {
        let endpoint = &world.regions.nodes(region)[0].api;
        wait_until(SOON, "the renewals in the trail", || {
            let trail = world.sh(&format!(
                "mesh replication trail --in-cluster dev-{} --endpoints {endpoint}",
                region + 1
            ));
            trail.stdout.matches("certificate.renewed").count() >= entries
        })
        .unwrap();
    }
}
