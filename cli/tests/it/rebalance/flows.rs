//! Making, starting and following a plan: the requests that are sent, and the exit codes.

use proto::v1::{
    ApproveRebalancePlanRequest, CancelRebalancePlanRequest, CreateRebalancePlanRequest, Problem, RebalancePlan,
    WatchRebalancePlansRequest,
    rebalance_plan::{Progress, State},
};
use serde_json::Value;
use tonic::Code;

use super::{
    records::{completed, ended, executing, pending, update},
    requests, transcript,
};
use crate::{
    fake::{Fake, Reply},
    mesh,
    terminal::on_terminal,
};

/// Returns a node on which `plan` and `rollback` make this plan.
fn creating(plan: &RebalancePlan) -> Fake {
    let node = Fake::default();
    node.says("CreateRebalancePlan", [Reply::ok(plan)])
        .says("RollbackRebalancePlan", [Reply::ok(plan)])
        .says("ApproveRebalancePlan", [Reply::ok(&executing(0))])
        .says("ResumeRebalancePlan", [Reply::ok(&executing(0))])
        .says("CancelRebalancePlan", [Reply::ok(plan)]);
    node
}

fn guarded() -> RebalancePlan {
    RebalancePlan {
        needs_approval: "admin".into(),
        ..pending()
    }
}

fn approvals(node: &Fake) -> Vec<ApproveRebalancePlanRequest> {
    requests(node, "ApproveRebalancePlan")
}

#[tokio::test]
async fn yes_approves_the_created_plan_without_its_key_or_preconditions() {
    let node = creating(&pending());
    transcript(
        &node,
        "plan --yes --namespace orders --ticket T --idempotency-key k --if-revision 40",
    )
    .await;
    let create: CreateRebalancePlanRequest = requests(&node, "CreateRebalancePlan").remove(0);
    assert_eq!(
        (&*create.namespace, &*create.idempotency_key, create.if_revision),
        ("orders", "k", 40)
    );
    let approve = approvals(&node).remove(0);
    assert_eq!((&*approve.id, &*approve.ticket, approve.if_revision), ("rp-1", "T", 0));
    assert_ne!(approve.idempotency_key, "k");
}

#[tokio::test]
async fn plan_is_not_approved_without_consent_or_under_an_approval_rule() {
    for verb in ["plan", "rollback rp-0"] {
        for (plan, flags, printed) in [
            (
                pending(),
                "",
                "start it with `mesh shards rebalance approve rp-1 --yes`",
            ),
            (pending(), "--yes --dry-run --wait", "nothing was stored"),
            (
                guarded(),
                "--yes",
                "another person has to approve it with `mesh shards rebalance approve rp-1`",
            ),
            (
                ended(State::Completed, "nothing to move"),
                "--yes --wait",
                "completed: nothing to move",
            ),
        ] {
            let node = creating(&plan);
            let ran = mesh(&node, &format!("shards rebalance {verb} {flags}")).await;
            assert!(
                ran.exit == 0 && ran.out.contains(printed),
                "{verb} {flags}: {}{}",
                ran.out,
                ran.err
            );
            assert_eq!(node.asked().len(), 1, "{verb} {flags}");
        }
    }
}

#[tokio::test]
async fn prompt_follows_the_moves_and_declining_cancels_the_plan() {
    for verb in ["plan", "plan -o json", "plan >/dev/null", "rollback rp-0"] {
        for (typed, exit, approved, cancelled) in [("y\n", 0, 1, 0), ("\n", 1, 0, 1), ("\u{3}", 130, 0, 0)] {
            let node = creating(&pending());
            let (code, screen) = on_terminal(&node, &format!("shards rebalance {verb}"), typed).await;
            let (shown, _) = screen.split_once("Start plan rp-1 with 2 moves? [y/N]").unwrap();
            assert_eq!(shown.matches("orders/7").count(), 1, "{screen}");
            let cancels: Vec<CancelRebalancePlanRequest> = requests(&node, "CancelRebalancePlan");
            assert_eq!(
                (code, approvals(&node).len(), cancels.len()),
                (exit, approved, cancelled),
                "{screen}"
            );
            assert!(
                cancels
                    .iter()
                    .all(|cancel| cancel.id == "rp-1" && cancel.if_match == "e41")
            );
        }
    }
}

#[tokio::test]
async fn repeating_plan_with_its_key_does_not_approve_twice() {
    let replayed = Reply::Message(
        prost::Message::encode_to_vec(&pending()),
        vec![("mesh-replayed", "true".into())],
    );
    let node = Fake::default();
    node.says("CreateRebalancePlan", [replayed])
        .says("GetRebalancePlan", [Reply::ok(&executing(1))]);
    let text = transcript(&node, "plan --yes --idempotency-key k").await;
    assert!(
        text.contains("plan rp-1 executing: 1 of 2") && approvals(&node).is_empty(),
        "{text}"
    );
}

#[tokio::test]
async fn refused_start_names_the_stored_plan() {
    let running = Problem {
        code: "plan_running".into(),
        ..Problem::default()
    };
    let node = Fake::default();
    node.says("CreateRebalancePlan", [Reply::ok(&pending())]).says(
        "ApproveRebalancePlan",
        [Reply::Problem(Code::FailedPrecondition, running)],
    );
    let ran = mesh(&node, "shards rebalance plan --yes -o json").await;
    assert!(
        ran.exit == 6 && ran.err.contains("rebalance approve rp-1"),
        "{}",
        ran.err
    );
}

#[tokio::test]
async fn wait_resumes_a_broken_watch_and_ignores_older_versions() {
    for line in ["approve rp-1 --yes --wait", "resume rp-1 --wait"] {
        let node = creating(&pending());
        let first = Reply::watch(&[update(pending()), update(executing(1))]);
        node.says("WatchRebalancePlans", [first, Reply::watch(&[update(completed())])]);
        let ran = mesh(&node, &format!("shards rebalance {line}")).await;
        let lines: Vec<&str> = ran
            .out
            .lines()
            .map(|line| line.split_once("rp-1 ").unwrap().1)
            .collect();
        let expected = [
            "executing: 0 of 2 moves done, 1 in flight",
            "executing: 1 of 2 moves done, 1 in flight, about 1m30s left",
            "completed: 2 of 2 moves done",
        ];
        assert_eq!((ran.exit, lines), (0, expected.to_vec()));
        let watches: Vec<WatchRebalancePlansRequest> = requests(&node, "WatchRebalancePlans");
        assert_eq!((&*watches[1].id, &*watches[1].token), ("rp-1", "t3"));
    }
}

#[tokio::test]
async fn wait_prints_one_whole_plan_and_succeeds_only_if_it_completed() {
    for state in [
        State::Completed,
        State::Failed,
        State::Cancelled,
        State::Rejected,
        State::Stale,
    ] {
        let node = creating(&guarded());
        node.says("WatchRebalancePlans", [Reply::watch(&[update(ended(state, ""))])])
            .says("GetRebalancePlan", [Reply::ok(&ended(state, ""))]);
        let ran = mesh(&node, "shards rebalance plan --yes --wait -o json").await;
        let plan: Value = serde_json::from_str(&ran.out).unwrap();
        assert!(
            plan["state"] == state.as_str_name() && plan["moves"][1]["shard"] == 7,
            "{plan}"
        );
        assert_eq!(ran.exit, u8::from(state != State::Completed), "{}", ran.err);
        assert!(
            ran.exit == 0 || serde_json::from_str::<Value>(&ran.err).is_ok(),
            "{}",
            ran.err
        );
    }
}

#[tokio::test]
async fn watch_of_a_cancelled_plan_waits_for_its_moves_in_flight() {
    let node = Fake::default();
    let cancelled = RebalancePlan {
        state: State::Cancelled.into(),
        ..executing(1)
    };
    node.says("GetRebalancePlan", [Reply::ok(&cancelled)]).says(
        "WatchRebalancePlans",
        [Reply::watch(&[update(ended(State::Cancelled, "settled"))])],
    );
    let ran = mesh(&node, "shards rebalance watch rp-1").await;
    assert!(
        ran.exit == 1 && ran.out.ends_with("settled\n") && ran.err.contains("rollback rp-1"),
        "{}",
        ran.err
    );
}

#[tokio::test]
async fn timeout_fails_and_for_does_not() {
    let node = Fake::default();
    node.says("GetRebalancePlan", [Reply::ok(&executing(1))])
        .says("WatchRebalancePlans", [Reply::Silence]);
    assert_eq!(mesh(&node, "shards rebalance watch rp-1 --timeout 50ms").await.exit, 7);
    assert_eq!(mesh(&node, "shards rebalance watch rp-1 --for 50ms").await.exit, 0);
}

#[tokio::test]
async fn watch_of_a_thousand_moves_prints_a_line_for_each_tenth() {
    let after = |done: u32| RebalancePlan {
        progress: Some(Progress {
            total: 1_000,
            done,
            ..Progress::default()
        }),
        version: u64::from(done) + 2,
        ..executing(0)
    };
    let updates: Vec<_> = (1..1_000).map(after).chain([completed()]).map(update).collect();
    let node = Fake::default();
    node.says("GetRebalancePlan", [Reply::ok(&after(0))])
        .says("WatchRebalancePlans", [Reply::watch(&updates)]);
    for (format, lines) in [("table", 12), ("wide", 1_001), ("jsonl", 1_001)] {
        let ran = mesh(&node, &format!("shards rebalance watch rp-1 -o {format}")).await;
        assert_eq!((ran.exit, ran.out.lines().count()), (0, lines), "{format}");
    }
}

#[tokio::test]
async fn plan_that_guardrails_leave_empty_names_them_in_its_last_line() {
    let blocked = RebalancePlan {
        moves: vec![],
        ..ended(State::Completed, "nothing to move")
    };
    let text = transcript(&creating(&blocked), "plan --yes --wait").await;
    assert!(
        text.ends_with("peers stay outside the target range because of: shard_rest\n"),
        "{text}"
    );
}

#[tokio::test]
async fn yes_starts_the_plan_even_if_the_reader_closes_the_pipe() {
    // More output than a pipe holds.
    let node = creating(&RebalancePlan {
        moves: vec![pending().moves.remove(0); 2_000],
        ..pending()
    });
    let (_, screen) = on_terminal(&node, "shards rebalance plan --yes -o wide | head -n 1", "").await;
    assert_eq!(approvals(&node).len(), 1, "{screen}");
}
