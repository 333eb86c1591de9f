//! Plays the test vectors that all SDKs share (`api/vectors`).

use serde_json::{Value, json};

use super::{keeper::RunningKeeper, *};
use crate::{
    Error,
    shards::{HashRange, Start, key_hash, resume::Cursor, shard_of},
};

fn load(name: &str) -> Value {
    let path = format!("{}/../vectors/{name}.json", env!("CARGO_MANIFEST_DIR"));
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().filter(|items| !items.is_empty()).unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

#[test]
fn keys_hash_to_their_shards() {
    let vectors = load("keys");
    let counts: Vec<u32> = serde_json::from_value(vectors["counts"].clone()).unwrap();
    for case in list(&vectors["cases"]) {
        let hex = text(&case["hex"]);
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let key: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        let hash = statemachine_rules::hash::seed("meshkit.key", &key);
        assert_eq!(case["hash"], format!("{hash:016x}"));
        let shards: Value = counts.iter().map(|count| shard_of(&key, *count)).collect();
        assert_eq!(shards, case["shards"], "{case}");
    }
}

fn hash(value: &Value) -> u64 {
    u64::from_str_radix(text(value), 16).unwrap()
}

#[test]
fn hashes_and_keys_are_found_in_their_ranges() {
    let vectors = load("ranges");
    for case in list(&vectors["lookups"]) {
        let record = |shard: &Value| {
            let number = shard["shard"].as_u64().unwrap().try_into().unwrap();
            ranges::ranged(number, hash(&shard["first"]), hash(&shard["last"]), 1)
        };
        let mut view = View::default();
        let shards = list(&case["shards"]).iter().map(record).collect();
        view.apply_update(Update::Whole { revision: 1, shards });
        for lookup in list(&case["hashes"]) {
            let shard = view.shard_at("orders", hash(&lookup["hash"]));
            assert_eq!(json!(shard), lookup["shard"], "{lookup}");
            if let Some(key) = lookup["key"].as_str() {
                assert_eq!(key_hash(key.as_bytes()), hash(&lookup["hash"]));
            }
        }
    }
    for case in list(&vectors["fixed"]) {
        let [shard, count] = ["shard", "count"].map(|name| case[name].as_u64().unwrap().try_into().unwrap());
        let range = HashRange::of_fixed(shard, count).unwrap();
        assert_eq!((range.first, range.last), (hash(&case["first"]), hash(&case["last"])));
    }
}

#[test]
fn tokens_parse_print_and_ascend() {
    let vectors = load("tokens");
    let mut previous = None;
    for case in list(&vectors["ascending"]) {
        let token: Token = text(&case["text"]).parse().unwrap();
        assert_eq!(case["text"], token.to_string());
        assert_eq!(case["meshEpoch"], token.mesh_epoch.to_string());
        assert_eq!(case["shardEpoch"], token.shard_epoch.to_string());
        assert!(previous.replace(token) < Some(token), "{case}");
    }
    for case in list(&vectors["invalid"]) {
        assert!(text(case).parse::<Token>().is_err(), "{case}");
    }
}

fn state(cursor: &Cursor, map: &ShardMap) -> Value {
    let (revision, cells) = map.shards();
    let shards = cells.iter().map(|cell| {
        let located = map.shard("orders", cell.shard).unwrap();
        let token = located.token().to_string();
        json!({"shard": cell.shard, "owner": located.owner(), "endpoints": located.endpoints(), "token": token})
    });
    json!({"resumeToken": cursor.token(), "revision": revision, "shards": shards.collect::<Value>()})
}

#[tokio::test(start_paused = true)]
async fn watches_resume_and_refuse_older_state() {
    for case in list(&load("resume")["cases"]) {
        let (name, kept, mut cursor) = (&case["name"], RunningKeeper::empty(), Cursor::new(Start::default()));
        for step in list(&case["steps"]) {
            if let Some(message) = step.get("message") {
                let events = cursor.advance(proto::json::from_slice(message.to_string().as_bytes()).unwrap());
                assert_eq!(events.is_err(), step["refused"] == true, "{name}: {step}");
                for event in events.unwrap_or_default() {
                    kept.deliver(event).await;
                }
            } else if let Some(code) = step.get("error") {
                let error = Error::local(text(code), tonic::Code::Unknown, "", "");
                kept.deliver(cursor.fail(error)).await;
            } else {
                assert_eq!(state(&cursor, &kept.map()), step["expect"], "{name}");
            }
        }
    }
}
