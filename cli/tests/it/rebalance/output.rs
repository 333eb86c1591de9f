//! The output of every verb, byte by byte.

use proto::v1::{
    Guardrail, ListRebalancePlansResponse, Problem, RebalancePlan, Rebalancer, RebalancerExplanation, WatchMessage,
    audit_record::record::Record,
    rebalance_plan::{Move, Progress, State, r#move},
    watch_message::{Message, Snapshot},
};
use tonic::Code;

use super::{
    records::{completed, ended, executing, guardrail, head, load, pending, rebalancer, unit},
    transcript,
};
use crate::{
    fake::{Fake, Reply},
    golden::{check, formats},
    mesh,
};

fn throttled() -> RebalancePlan {
    let suspect = Guardrail {
        peer: "p3".into(),
        rule: "suspect_peer".into(),
        measured: "1".into(),
        limit: "0".into(),
        detail: "p3 is suspect".into(),
        hint: "see `mesh presence list`".into(),
        ..Guardrail::default()
    };
    RebalancePlan {
        throttled: Some(suspect),
        ..executing(0)
    }
}

#[tokio::test]
async fn reads_in_every_format_match_their_goldens() {
    let list = ListRebalancePlansResponse {
        items: vec![head(executing(1))],
        revision: 43,
        epoch: 1,
        ..Default::default()
    };
    let explanation = RebalancerExplanation {
        summary: "p1 carries 200% of its share, and its shards are in their cooldown".into(),
        state: "investigating".into(),
        plan: String::new(),
        peers: pending().before,
        guardrails: vec![guardrail("p1")],
        scorers: [("load".into(), 100), ("errors".into(), 100)].into(),
        band_percent: 10,
        trigger_percent: 20,
        moves: 0,
    };
    let node = Fake::default();
    node.says("ListRebalancePlans", [Reply::ok(&list)])
        .says("GetRebalancePlan", [Reply::ok(&throttled())])
        .says("GetRebalancer", [Reply::ok(&rebalancer("executing"))])
        .says("ExplainRebalancer", [Reply::ok(&explanation)]);
    for (name, line) in [
        ("list", "list"),
        ("get", "get rp-1"),
        ("status", "status"),
        ("explain", "explain"),
    ] {
        formats(
            &node,
            &format!("rebalance-{name}"),
            &format!("shards rebalance {line}"),
            0,
        )
        .await;
    }
}

#[tokio::test]
async fn changes_print_the_state_and_the_next_command() {
    let rollback = RebalancePlan {
        id: "rp-2".into(),
        rollback_of: "rp-1".into(),
        ..pending()
    };
    let cancelled = ended(State::Cancelled, "cancelled by bob; 2 of 2 moves done");
    let node = Fake::default();
    node.says("CreateRebalancePlan", [Reply::ok(&pending())])
        .says("ApproveRebalancePlan", [Reply::ok(&executing(0))])
        .says(
            "RejectRebalancePlan",
            [Reply::ok(&ended(State::Rejected, "rejected by bob"))],
        )
        .says("CancelRebalancePlan", [Reply::ok(&cancelled)])
        .says(
            "PauseRebalancePlan",
            [Reply::ok(&RebalancePlan {
                paused: true,
                ..executing(0)
            })],
        )
        .says("ResumeRebalancePlan", [Reply::ok(&executing(1))])
        .says("RollbackRebalancePlan", [Reply::ok(&rollback)]);
    let mut text = String::new();
    for line in [
        "plan --dry-run",
        "plan --yes",
        "approve rp-1 --yes",
        "approve rp-1 --dry-run",
        "reject rp-1",
        "cancel rp-1",
        "pause rp-1",
        "resume rebalance-plan/rp-1",
        "rollback rp-1",
    ] {
        text.push_str(&transcript(&node, line).await);
        text.push_str(&transcript(&node, &format!("{line} -o jsonl")).await);
    }
    check("rebalance-changes.txt", &text);
}

#[tokio::test]
async fn large_plan_keeps_failures_extremes_and_every_rule_when_cut() {
    let peer = |number: u32| format!("peer-{number:04}");
    let planned = |shard| Move {
        shard,
        state: match shard {
            400 => r#move::State::Failed,
            ..500 => r#move::State::Done,
            500 => r#move::State::Moving,
            _ => r#move::State::Pending,
        }
        .into(),
        ..pending().moves.remove(0)
    };
    let percent = |number| match number {
        777 => 250,
        888 => 10,
        _ => 85 + number % 30,
    };
    let plan = RebalancePlan {
        moves: (0..1_000).map(planned).collect(),
        before: (0..1_000)
            .map(|number| load(&peer(number), percent(number), 9))
            .collect(),
        after: (0..1_000).map(|number| load(&peer(number), 100, 10)).collect(),
        not_moved: (0..199)
            .map(|number| guardrail(&peer(number)))
            .chain(throttled().throttled)
            .collect(),
        progress: Some(Progress {
            total: 1_000,
            done: 499,
            moving: 1,
            failed: 1,
            ..Progress::default()
        }),
        ..executing(0)
    };
    let node = Fake::default();
    node.says("GetRebalancePlan", [Reply::ok(&plan)]);
    let table = transcript(&node, "get rp-1").await;
    for kept in ["orders/400", "orders/500", "peer-0777", "peer-0888", "suspect_peer"] {
        assert!(table.contains(kept), "{kept} in {table}");
    }
    check("rebalance-large.txt", &table);
    let wide = transcript(&node, "get rp-1 -o wide").await;
    let counts = [" orders/", "\npeer-", "shard_rest: a shard", "shows all"].map(|text| wide.matches(text).count());
    assert_eq!(counts, [1_000, 1_000, 199, 0]);
}

#[tokio::test]
async fn watches_show_states_plans_and_each_guardrail_hit_once() {
    // A watch reads the real clock, which a retry time would bring into the output.
    let guardrails = vec![Guardrail {
        retry_at: None,
        ..guardrail("p1")
    }];
    let controller = |state| {
        Record::Rebalancer(Rebalancer {
            guardrails: guardrails.clone(),
            ..rebalancer(state)
        })
    };
    let steady = Record::Rebalancer(Rebalancer {
        state: "steady".into(),
        ..Rebalancer::default()
    });
    let plan = |plan| Record::RebalancePlan(head(plan));
    let messages = [
        WatchMessage {
            message: Some(Message::Snapshot(Snapshot {
                items: vec![],
                last: true,
            })),
            ..WatchMessage::default()
        },
        unit(1, Some(steady.clone()), controller("investigating")),
        unit(2, Some(controller("investigating")), controller("planPending")),
        unit(3, None, plan(pending())),
        unit(4, Some(plan(executing(0))), plan(throttled())),
        unit(5, Some(plan(throttled())), plan(completed())),
        unit(6, Some(controller("completed")), steady),
    ];
    let mut text = String::new();
    for line in [
        "shards rebalance watch",
        "shards rebalance watch -o jsonl",
        "watch --kind rebalancer,rebalance-plan",
    ] {
        let end = Problem {
            code: "credential_expired".into(),
            ..Problem::default()
        };
        let node = Fake::default();
        node.says(
            "Watch",
            [Reply::watch(&messages), Reply::Problem(Code::Unauthenticated, end)],
        );
        let ran = mesh(&node, line).await;
        assert_eq!(ran.exit, 4, "{}", ran.err);
        text.push_str(&format!("$ mesh {line}\n{}", ran.out));
    }
    check("rebalance-watch.txt", &text);
}
