//! Fixed plans, controller states and watch messages.

use proto::v1::{
    Guardrail, PeerLoad, RebalancePlan, Rebalancer, WatchMessage,
    audit_record::{self, record::Record},
    rebalance_plan::{Move, Progress, Purpose, State, r#move},
    rebalancer::Outlier,
    watch_message::{Change, Message, Unit, change},
};

use crate::records::ago;

pub fn load(peer: &str, percent: u32, shards: u32) -> PeerLoad {
    PeerLoad {
        peer: peer.into(),
        load: u64::from(percent) * 4,
        share: 400,
        percent,
        shards,
        unit: "load".into(),
    }
}

pub fn guardrail(peer: &str) -> Guardrail {
    Guardrail {
        peer: peer.into(),
        rule: "shard_rest".into(),
        measured: "10m".into(),
        limit: "1h".into(),
        retry_at: ago(-3_000),
        detail: format!("a shard that would help {peer} moved 10m ago, and its cooldown is 1h"),
        hint: "wait, or shorten `shardRest` in the policy of namespace orders".into(),
        namespace: "orders".into(),
    }
}

pub fn pending() -> RebalancePlan {
    let planned = |shard, to: &str, why: &str| Move {
        namespace: "orders".into(),
        shard,
        from: "p1".into(),
        to: to.into(),
        state: r#move::State::Pending.into(),
        why: format!("source overloaded: {why} of fair share"),
        detail: String::new(),
        load: 160,
    };
    RebalancePlan {
        id: "rp-1".into(),
        state: State::Pending.into(),
        purpose: Purpose::Load.into(),
        moves: vec![
            planned(3, "p2", "p1 200% -> 160%, p2 50% -> 90%"),
            planned(7, "p3", "p1 160% -> 120%, p3 50% -> 90%"),
        ],
        before: vec![load("p1", 200, 5), load("p2", 50, 5), load("p3", 50, 5)],
        after: vec![load("p1", 120, 3), load("p2", 90, 6), load("p3", 90, 6)],
        not_moved: vec![guardrail("p1")],
        progress: Some(Progress {
            total: 2,
            ..Progress::default()
        }),
        actor: "alice".into(),
        reason: "hot\u{1b}[2J".into(),
        ticket: "OPS-1".into(),
        version: 1,
        etag: "e41".into(),
        created_revision: 41,
        changed_revision: 41,
        created_at: ago(60),
        changed_at: ago(60),
        expires_at: ago(-1_740),
        ..RebalancePlan::default()
    }
}

/// Returns the plan after `done` moves, with the next one in flight.
pub fn executing(done: u32) -> RebalancePlan {
    let mut plan = RebalancePlan {
        state: State::Executing.into(),
        progress: Some(Progress {
            total: 2,
            done,
            moving: u32::from(done < 2),
            time_left: (done == 1).then_some(prost_types::Duration { seconds: 89, nanos: 5 }),
            ..Progress::default()
        }),
        approved_by: vec!["alice".into()],
        version: u64::from(done) + 2,
        started_at: ago(50),
        ..pending()
    };
    for (index, planned) in (0..=done).zip(&mut plan.moves) {
        planned.set_state(if index < done {
            r#move::State::Done
        } else {
            r#move::State::Moving
        });
    }
    plan
}

pub fn ended(state: State, outcome: &str) -> RebalancePlan {
    RebalancePlan {
        state: state.into(),
        outcome: outcome.into(),
        finished_at: ago(40),
        version: 9_000,
        ..executing(2)
    }
}

pub fn completed() -> RebalancePlan {
    ended(State::Completed, "2 of 2 moves done")
}

/// Returns a plan as lists and watches have it.
pub fn head(plan: RebalancePlan) -> RebalancePlan {
    RebalancePlan {
        moves: vec![],
        before: vec![],
        after: vec![],
        not_moved: vec![],
        ..plan
    }
}

pub fn rebalancer(state: &str) -> Rebalancer {
    Rebalancer {
        state: state.into(),
        since: ago(50),
        plan: "rp-1".into(),
        outside: vec![Outlier {
            peer: "p1".into(),
            percent: 200,
            since: ago(700),
            due: true,
            newcomer: false,
        }],
        outside_count: 1,
        guardrails: vec![guardrail("p1")],
        mode: "propose".into(),
        newcomers: "auto".into(),
        version: 4,
        etag: "e42".into(),
        changed_revision: 42,
    }
}

pub fn unit(revision: u64, before: Option<Record>, after: Record) -> WatchMessage {
    let (kind, id) = match &after {
        Record::RebalancePlan(plan) => ("rebalance-plan", plan.id.as_str()),
        _ => ("rebalancer", "mesh"),
    };
    let side = |record| audit_record::Record { record: Some(record) };
    let change = Change {
        r#type: before
            .as_ref()
            .map_or(change::Type::Added, |_| change::Type::Changed)
            .into(),
        kind: kind.into(),
        id: id.into(),
        before: before.map(side),
        after: Some(side(after)),
    };
    let unit = Unit {
        actor: "system:rebalancer".into(),
        proposed_at: ago(60),
        changes: vec![change],
        ..Unit::default()
    };
    WatchMessage {
        revision,
        token: format!("t{revision}"),
        message: Some(Message::Unit(unit)),
    }
}

/// Returns the message that brings a version of a plan. Its revision is that version.
pub fn update(plan: RebalancePlan) -> WatchMessage {
    unit(plan.version, None, Record::RebalancePlan(head(plan)))
}
