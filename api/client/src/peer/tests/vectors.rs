//! Plays `api/vectors/lease.json` and `ranges.json`, which the peer of every SDK must pass.

use serde_json::{Value, json};

use super::*;
use crate::peer::{Shard, meter::lane::encode_octiles};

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
        "kept" => Event::Kept {
            sent: time("sent"),
            lease: time("lease"),
            view_revision: number("viewRevision"),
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
        "leave" => Event::Leave,
        kind => Event::View(update_of(kind, event)),
    }
}

fn json_of(core: &Core, action: Action) -> Value {
    let list = |shards: Vec<(Shard, Token)>| {
        let entry = |(shard, token): (Shard, Token)| json!({"shard": shard.key.shard, "token": token.to_string()});
        Vec::from_iter(shards.into_iter().map(entry))
    };
    match action {
        Action::Beat { seen_revision, leaving } => {
            json!({"type": "beat", "seenRevision": seen_revision, "leaving": leaving})
        }
        Action::Follow(known) => json!({"type": "follow", "mesh": known.mesh, "epoch": known.epoch}),
        Action::Prepare { shard, begun } => json!({"type": "prepare", "shard": shard.shard, "begun": begun}),
        Action::Abandon { shard } => json!({"type": "abandon", "shard": shard.shard}),
        Action::Start { shard, token } => json!({"type": "start", "shard": shard.shard, "token": token.to_string()}),
        Action::Stop { shard, token, why } => {
            let (_, reason) = core.stopping(&shard).unwrap();
            assert_eq!(why, reason.into());
            let why = reason.as_str();
            json!({"type": "stop", "shard": shard.shard, "token": token.to_string(), "why": why})
        }
        Action::Resize { old, new } => json!({"type": "resize", "old": list(old), "new": list(new)}),
        Action::Standby {
            shard,
            owner,
            is_reader,
        } => {
            let owner = owner.map(|owner| owner.id);
            json!({"type": "standby", "shard": shard.key.shard, "owner": owner, "reader": is_reader})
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
        "leaseEpoch": core.lease_epoch(),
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
    let actions = core.on(now, event_of(&step["event"]));
    actions.into_iter().map(|action| json_of(core, action)).collect()
}

#[test]
fn core_passes_the_lease_vectors() {
    play_cases(include_str!("../../../../vectors/lease.json"));
}

const RANGES: &str = include_str!("../../../../vectors/ranges.json");

#[test]
fn core_passes_the_range_vectors() {
    play_cases(RANGES);
}

#[test]
fn octiles_match_the_range_vectors() {
    let vectors: Value = serde_json::from_str(RANGES).unwrap();
    for case in vectors["octiles"].as_array().unwrap() {
        let hash = |hex: &Value| u64::from_str_radix(hex.as_str().unwrap(), 16).unwrap();
        let hashes = |name: &str| Vec::from_iter(case[name].as_array().unwrap().iter().map(hash));
        let expected = Vec::from_iter(hashes("octiles").into_iter().flat_map(u64::to_be_bytes));
        assert_eq!(encode_octiles(&mut hashes("samples")), expected, "{}", case["name"]);
    }
}

fn play_cases(vectors: &str) {
    let vectors: Value = serde_json::from_str(vectors).unwrap();
    for case in vectors["cases"].as_array().unwrap() {
        let mut core = Core::new("a").resizing(case["resizes"] == true);
        for step in case["steps"].as_array().unwrap() {
            assert_eq!(play(&mut core, step), step["actions"], "{}: {step}", case["name"]);
            for (name, expected) in step["expect"].as_object().into_iter().flatten() {
                assert_eq!(state_of(&core).get(name), Some(expected), "{}: {step}", case["name"]);
            }
        }
    }
}
