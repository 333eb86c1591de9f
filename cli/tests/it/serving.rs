//! `mesh services`, and the served state in other commands.

use proto::v1::{
    ListServicesResponse, Problem, Service, Serving, Shard, Status,
    service::{Move, Outage, Peers, Sample, Traffic},
    serving::State,
    shard,
    status::Finding,
};
use tonic::Code;

use crate::{
    fake::{Fake, Reply},
    golden::{check, shown},
    mesh,
    records::{self, ago},
};

fn crash() -> Option<Serving> {
    Some(Serving {
        state: State::Unserved.into(),
        since: ago(42),
        cause: "owner_crashed".into(),
        detail: "its owner p1 has crashed".into(),
        peer: "p1".into(),
    })
}

fn orders() -> Service {
    let sample = |age: i32| Sample {
        at: ago(i64::from(age) * 60),
        served: match age {
            0 => 0.75,
            20 => 0.9999,
            _ => 1.0,
        },
        traffic: (age < 30).then(|| Traffic {
            requests_per_second: f64::from(400 - 10 * age),
            errors_per_second: if age == 0 { 92.0 } else { 0.0 },
            latency_p99: Some(prost_types::Duration {
                seconds: 0,
                nanos: 4_200_000,
            }),
            ..Traffic::default()
        }),
    };
    Service {
        name: "orders".into(),
        health: "unhealthy".into(),
        served: 0.75,
        namespaces: vec!["orders".into()],
        shards: 16,
        awake_keys: 12,
        failed_keys: Vec::new(),
        peers: Some(Peers {
            alive: 3,
            dead: 1,
            stopped: 2,
            ..Peers::default()
        }),
        traffic: sample(0).traffic,
        outages: vec![Outage {
            namespace: "orders".into(),
            shards: 4,
            shard: 0,
            serving: crash(),
        }],
        moving: 1,
        moves: vec![Move {
            namespace: "orders".into(),
            shard: 7,
            from: "p2".into(),
            moving: Some(shard::Move {
                to: "p3".into(),
                step: shard::r#move::Step::Stopping.into(),
                ..shard::Move::default()
            }),
            since: ago(9),
            blocked_by: "a request has run for 9s\u{1b}[2J".into(),
        }],
        findings: vec![Finding {
            name: "SHARDS_UNSERVED".into(),
            cause: "owner_crashed".into(),
            severity: "critical".into(),
            summary: "4 shards of orders unserved".into(),
            hint: "run `mesh why`".into(),
            service: "orders".into(),
            ..Finding::default()
        }],
        last_hour: (0..50).rev().map(sample).collect(),
    }
}

#[tokio::test]
async fn outage_shows_in_services_status_and_locate() {
    let carts = Service {
        name: "carts".into(),
        health: "healthy".into(),
        served: 1.0,
        shards: 4,
        ..Service::default()
    };
    let list = ListServicesResponse {
        items: vec![carts.clone(), orders()],
        ..ListServicesResponse::default()
    };
    let status = Status {
        health: "unhealthy".into(),
        findings: orders().findings,
        ..records::status()
    };
    let shard = Shard {
        namespace: "orders".into(),
        owner: "p1".into(),
        status: shard::Status::Active.into(),
        serving: crash(),
        ..Shard::default()
    };
    let node = Fake::default();
    node.says("ListServices", [Reply::ok(&list)])
        .says("GetService", [Reply::ok(&orders()), Reply::ok(&carts)])
        .says(
            "GetStatus",
            [Reply::ok(&Status {
                nodes: status.nodes[1..2].to_vec(),
                ..status
            })],
        )
        .says("LocateShard", [Reply::ok(&shard)]);
    let mut transcript = String::new();
    for (line, exit) in [
        ("services list -o wide", 0),
        ("services get orders", 0),
        ("status", 1),
        ("status --service carts", 0),
        ("shards locate orders k", 0),
    ] {
        let ran = mesh(&node, line).await;
        assert_eq!(ran.exit, exit, "{line}: {}", ran.err);
        transcript += &format!("$ mesh {line}\n{}", shown(&ran));
    }
    check("serving.txt", &transcript);
}

#[tokio::test]
async fn service_with_unserved_keys_is_not_shown_as_healthy() {
    for (alive, starting, dead, moving, word) in [
        (0, 0, 0, 0, "no peers"),
        (0, 3, 0, 0, "starting"),
        (3, 0, 0, 1, "moving"),
        (2, 0, 1, 0, "interrupted"),
    ] {
        let service = Service {
            health: "healthy".into(),
            peers: Some(Peers {
                alive,
                starting,
                dead,
                ..Peers::default()
            }),
            moving,
            ..orders()
        };
        let node = Fake::default();
        node.says("GetService", [Reply::ok(&service)]);

        let table = mesh(&node, "services get orders").await.out;
        assert!(table.contains(&format!("health:      {word}\n")), "{table}");
        let json = mesh(&node, "services get orders --json").await.out;
        assert!(json.contains(r#""health": "healthy""#), "{json}");
    }
}

#[tokio::test]
async fn status_of_a_service_blames_it_only_for_its_own_findings() {
    for (service, subject) in [("orders", "service orders"), ("", "the mesh")] {
        let mut status = Status {
            health: "unhealthy".into(),
            findings: orders().findings,
            ..records::status()
        };
        status.findings[0].service = service.into();
        let node = Fake::default();
        node.says("GetStatus", [Reply::ok(&status)])
            .says("GetService", [Reply::ok(&orders())]);
        let ran = mesh(&node, "status --service orders -o name").await;
        assert_eq!(ran.exit, 1);
        assert!(ran.err.contains(&format!("{subject} is unhealthy: ")), "{}", ran.err);
    }
}

#[tokio::test]
async fn list_for_a_misspelt_service_is_an_error_instead_of_an_empty_list() {
    let problem = Problem {
        code: "not_found".into(),
        detail: "there is no service `ordres`".into(),
        ..Problem::default()
    };
    let node = Fake::default();
    node.says("GetService", [Reply::Problem(Code::NotFound, problem)]);

    for noun in ["peers", "presence", "namespaces", "shards"] {
        let ran = mesh(&node, &format!("{noun} list --service ordres")).await;
        assert!(
            ran.exit == 1 && ran.err.contains("no service `ordres`"),
            "{noun}: {}",
            ran.err
        );
    }
}
