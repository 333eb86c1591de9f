//! Plays `api/vectors/lease.json`, which the peer of every SDK must pass.

use serde_json::{Value, json};

use super::*;

fn key_of(number: &Value) -> ShardKey {
    ShardKey {
        namespace: "orders".into(),
        shard: number.as_u64().unwrap().try_into().unwrap(),
    }
}

fn update_of(kind: &str, event: &Value) -> Update {
    let revision = event["revision"].as_u64().unwrap();
    let list = |name: &str| event[name].as_array().unwrap().iter();
    let shards = || list("shards").map(|shard| proto::json::from_slice(shard.to_string().as_bytes()).unwrap());
    let gone = |number| Change::Gone {
        namespace: "orders".to_owned(),
        shard: key_of(number).shard,
    };
    match kind {
        "snapshot" => Update::Whole {
            revision,
            shards: shards().collect(),
        },
        "changes" => Update::Revision {
            revision,
            changes: shards().map(Change::Is).chain(list("gone").map(gone)).collect(),
        },
        "progress" => Update::Reached { revision },
        _ => panic!("unknown event {event}"),
    }
}

pub(super) fn event_of(event: &Value) -> Event {
    let number = |name: &str| event[name].as_u64().unwrap();
    let text = |name: &str| event[name].as_str().unwrap();
    let time = |name: &str| Duration::from_millis(number(name));
    let shard = || key_of(&event["shard"]);
    match text("type") {
        "tick" | "diverged" => Event::Tick,
        "answered" => Event::Answered {
            sent: time("sent"),
            lease: time("lease"),
            view_revision: number("viewRevision"),
            epoch: number("epoch"),
            next: time("next"),
        },
        "unchanged" => Event::Unchanged {
            sent: time("sent"),
            after: number("seenRevision"),
            until: number("unchangedUntil"),
            epoch: number("epoch"),
        },
        "unanswered" => Event::Unanswered,
        "refused" => Event::Refused,
        "begun" => Event::Begun {
            mesh: text("mesh").to_owned(),
            epoch: number("epoch"),
        },
        "prepared" => Event::Prepared {
            shard: shard(),
            begun: number("begun"),
            ready: event["ready"].as_bool().unwrap(),
        },
        "stopped" => Event::Stopped { shard: shard() },
        "stopFailed" => Event::StopFailed { shard: shard() },
        "told" => Event::Told {
            shard: shard(),
            begun: number("begun"),
            step: Step::from_str_name(text("step")).unwrap(),
            done: event["done"].as_bool().unwrap(),
        },
        "handOver" => Event::HandOver,
        "handOverUnsupported" => Event::HandOverUnsupported,
        "leave" => Event::Leave,
        kind => Event::View(update_of(kind, event)),
    }
}

fn json_of(action: Action) -> Value {
    match action {
        Action::Beat { seen_revision, leaving } => {
            json!({"type": "beat", "seenRevision": seen_revision, "leaving": leaving})
        }
        Action::Follow(known) => json!({"type": "follow", "mesh": known.mesh, "epoch": known.epoch}),
        Action::Prepare { shard, begun } => json!({"type": "prepare", "shard": shard.shard, "begun": begun}),
        Action::Abandon { shard } => json!({"type": "abandon", "shard": shard.shard}),
        Action::Start { shard, token } => json!({"type": "start", "shard": shard.shard, "token": token.to_string()}),
        Action::Stop { shard, token, why } => {
            let why = format!("{why:?}").to_lowercase();
            json!({"type": "stop", "shard": shard.shard, "token": token.to_string(), "why": why})
        }
        Action::Acknowledge(ack) => json!({
            "type": "acknowledge",
            "shard": ack.shard.shard,
            "begun": ack.begun,
            "step": ack.step.as_str_name(),
            "token": ack.token.to_string(),
            "failed": ack.failed,
        }),
    }
}

pub(super) fn state_of(core: &Core) -> Value {
    let serving: Vec<u32> = core.serving().keys().map(|key| key.shard).collect();
    json!({
        "serving": serving,
        "believed": if core.is_confirmed() { &[] } else { &serving[..] },
        "leaseUntil": core.lease_until().map(|at| at.as_millis()),
        "wake": core.wake().map(|at| at.as_millis()),
        "condition": core.condition().map(|condition| condition.as_str_name()),
    })
}

/// Passes a step's event to the core, and returns the actions.
pub(super) fn play(core: &mut Core, step: &Value) -> Value {
    let now = Duration::from_millis(step["at"].as_u64().unwrap());
    if step["event"]["type"] == "diverged" {
        core.forget_history(now);
    }
    core.on(now, event_of(&step["event"]))
        .into_iter()
        .map(json_of)
        .collect()
}

#[test]
fn core_passes_the_lease_vectors() {
    let vectors: Value = serde_json::from_str(include_str!("../../../../vectors/lease.json")).unwrap();
    for case in vectors["cases"].as_array().unwrap() {
        let mut core = Core::new("a");
        for step in case["steps"].as_array().unwrap() {
            assert_eq!(play(&mut core, step), step["actions"], "{}: {step}", case["name"]);
            for (name, expected) in step["expect"].as_object().into_iter().flatten() {
                assert_eq!(state_of(&core).get(name), Some(expected), "{}: {step}", case["name"]);
            }
        }
    }
}
