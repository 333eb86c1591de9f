//! A key's timeline, from histories that the tests write.

use std::time::Duration;

use serde_json::{Value, json};
use statemachine::{
    EndMoveStep, LeavePeer, MeshState, ObservePeers, ObserveServing, RecordUnwatched, RecoverMesh, ReportCrash,
    ShapeNamespace, StepEnd, TimelineId,
    record::{Cause, Health, Observation, Observations, UnwatchedPeriod},
};

use super::{KEY, create, join, orders, place, post};
use crate::{
    shards::{get, propose},
    watches::compact,
    world::{ADMIN, READ, World},
};

const PATH: &str = "/meshkit/shards:why?namespace=orders&key=customer-17";
const OWN_SERVICE: &str = "mesh.read:service/shop";

fn mesh(world: &World) -> MeshState {
    world.leader().handle.view().state().mesh.clone()
}

/// Returns a wall time after the last revision and before the next. Stamps are whole ms, so it lets a few pass.
async fn pause(world: &World) -> u64 {
    tokio::time::sleep(Duration::from_millis(5)).await;
    mesh(world).stamp().wall_ms + 1
}

fn time(wall_ms: u64) -> String {
    prost_types::Timestamp::from(std::time::UNIX_EPOCH + Duration::from_millis(wall_ms)).to_string()
}

async fn why_at(world: &World, wall_ms: u64) -> Value {
    get(world, &format!("{PATH}&at={}", time(wall_ms))).await
}

/// Joins one field of a list's items.
fn column(list: &Value, pointer: &str) -> String {
    let cells = list
        .as_array()
        .unwrap()
        .iter()
        .map(|item| item.pointer(pointer).unwrap().to_string());
    cells.collect::<Vec<_>>().join(" ").replace('"', "")
}

async fn set_health(world: &World, peer: &str, from: Health, to: Health) {
    let seen = vec![(peer.parse().unwrap(), from, to)];
    propose(world, ObservePeers { seen }.into()).await;
}

async fn crash(world: &World, peer: &str) {
    let id = peer.parse().unwrap();
    let joined = mesh(world).peer(&id).unwrap().joined.clone().unwrap();
    let leave = LeavePeer {
        id,
        secret_hash: joined.secret_hash.unwrap(),
    };
    propose(world, ReportCrash { leave, keep_for_ms: 0 }.into()).await;
}

async fn begin_move(world: &World, shard: u32, to: &str) {
    let body = json!({ "to": to, "ticket": "OPS-7", "reason": "bad disk" });
    post(world, &format!("{shard}:move"), body).await.expect(200);
}

async fn finish_move(world: &World, shard: u32) {
    let id = format!("orders/{shard}").parse().unwrap();
    while let Some(moving) = mesh(world).shard(&id).unwrap().moving.clone() {
        let end = EndMoveStep {
            id: Clone::clone(&id),
            begun: moving.begun,
            step: moving.step,
            end: StepEnd::Acknowledged,
            by: None,
        };
        propose(world, end.into()).await;
    }
}

async fn observe(world: &World, entries: Vec<Observation>) {
    let observed = Observations {
        entries,
        ..Observations::new("orders".parse().unwrap())
    };
    let created = mesh(world)
        .namespace(&observed.namespace)
        .unwrap()
        .meta
        .created
        .revision;
    propose(
        world,
        ObserveServing {
            observed: observed.into(),
            created,
        }
        .into(),
    )
    .await;
}

#[tokio::test]
async fn key_is_followed_through_splits_merges_and_reused_numbers() {
    let world = orders().await;
    let before = pause(&world).await;
    post(&world, "11:split", json!({ "key": KEY })).await.expect(200);
    let alone = pause(&world).await;
    // Other keys take the number 11, and move.
    post(&world, "0:split", json!({})).await.expect(200);
    begin_move(&world, 11, "b").await;
    finish_move(&world, 11).await;
    post(&world, "17:merge", json!({ "other": 16 })).await.expect(200);
    begin_move(&world, 0, "c").await;
    let moving = pause(&world).await;
    finish_move(&world, 0).await;

    let changes = &get(&world, PATH).await["changes"];
    assert_eq!(column(changes, "/kind"), "created split merged moved");
    assert_eq!(
        [column(changes, "/shard"), column(changes, "/owner")],
        ["11 17 0 0", "a a a c"]
    );
    assert_eq!(
        changes[3]["token"],
        get(&world, "/meshkit/shards/orders/0").await["token"]
    );
    assert_eq!([&changes[3]["ticket"], &changes[3]["reason"]], ["OPS-7", "bad disk"]);
    assert!(!column(changes, "/askedBy").contains("system:"), "{changes}");
    for (at, kinds) in [
        (before, "created"),
        (alone, "created split"),
        (moving, "created split merged move_begun"),
    ] {
        let timeline = why_at(&world, at).await;
        assert_eq!(column(&timeline["changes"], "/kind"), kinds);
        assert_eq!([&timeline["outages"], &timeline["unknown"]], [&json!([]); 2]);
    }
}

#[tokio::test]
async fn outage_spans_a_restart_and_has_its_real_bounds_in_any_period() {
    let world = orders().await;
    crash(&world, "a").await;
    pause(&world).await;
    join(&world, "a", true).await.expect(200);
    let during = pause(&world).await;
    set_health(&world, "a", Health::Unknown, Health::Alive).await;
    let ended = time(mesh(&world).stamp().wall_ms);

    let timeline = get(&world, PATH).await;
    assert_eq!(timeline["serving"]["state"], "SERVED");
    assert_eq!(column(&timeline["changes"], "/kind"), "created restarted");
    assert_eq!(column(&timeline["outages"], "/serving/cause"), "owner_crashed");
    assert_eq!(column(&timeline["outages"][0]["laterCauses"], "/cause"), "starting");
    assert_eq!(timeline["outages"][0]["until"], ended);
    let narrow = get(&world, &format!("{PATH}&at={}&since=0.001s", time(during + 1))).await;
    assert_eq!(narrow["outages"], timeline["outages"]);
    assert_eq!(narrow["serving"]["cause"], "starting");
    assert_eq!(column(&narrow["changes"], "/kind"), "restarted");
    let history = get(&world, "/meshkit/shards/orders/11/history").await;
    assert_eq!(history["items"][0]["previousServing"]["cause"], "owner_crashed");
}

#[tokio::test]
async fn later_records_date_outages_back() {
    let world = orders().await;
    let since_ms = pause(&world).await;
    let lost = |owner: &str, cause| Observation {
        owner: owner.parse().ok(),
        until_ms: Some(since_ms + 2),
        ..Observation::new(cause, since_ms)
    };
    observe(
        &world,
        vec![lost("a", Cause::ControlPlaneDown), lost("b", Cause::RolledBack)],
    )
    .await;
    observe(&world, Vec::new()).await;
    for timeline in [why_at(&world, since_ms + 1).await, get(&world, PATH).await] {
        let shown = ["/serving/cause", "/serving/since", "/until"].map(|field| column(&timeline["outages"], field));
        assert_eq!(
            shown,
            ["control_plane_down".to_owned(), time(since_ms), time(since_ms + 2)]
        );
    }
    // A silence is older than its verdict, but does not reach back to the previous owner.
    begin_move(&world, 11, "c").await;
    let before = pause(&world).await;
    finish_move(&world, 11).await;
    let after = pause(&world).await;
    set_health(&world, "c", Health::Alive, Health::Suspect).await;
    assert_eq!(why_at(&world, before).await["serving"]["state"], "SERVED");
    assert_eq!(why_at(&world, after).await["serving"]["cause"], "owner_silent");
}

#[tokio::test]
async fn lost_and_compacted_times_are_unknown() {
    let world = orders().await;
    let lost = pause(&world).await;
    let recovery = RecoverMesh {
        mesh: "m1".parse().unwrap(),
        cluster: world.cluster.clone(),
        timeline: TimelineId(77),
    };
    propose(&world, recovery.into()).await;
    let changes = &get(&world, PATH).await["changes"];
    assert_eq!(column(changes, "/kind"), "created restored");
    assert_eq!(column(changes, "/token/meshEpoch"), "1 2");
    let limited = world.call(OWN_SERVICE, "GET", PATH, None).await.expect(200);
    assert_eq!(
        [&changes[1]["askedBy"], &limited["changes"][1]["askedBy"]],
        ["system:test", ""]
    );
    let timeline = why_at(&world, lost).await;
    assert!(
        timeline["serving"].is_null() && column(&timeline["unknown"], "").contains("are lost"),
        "{timeline}"
    );

    begin_move(&world, 11, "b").await;
    compact(&world).await;
    finish_move(&world, 11).await;
    let (timeline, old) = (get(&world, PATH).await, why_at(&world, lost).await);
    assert_eq!(column(&timeline["changes"], "/kind"), "owned moved");
    assert_eq!(column(&timeline["changes"], "/owner"), "a b");
    assert!(old["serving"].is_null(), "{old}");
    for timeline in [timeline, old] {
        assert!(column(&timeline["unknown"], "").contains("compacted"), "{timeline}");
    }
}

#[tokio::test]
async fn only_callers_without_limits_see_an_earlier_namespace_of_the_name() {
    let world = orders().await;
    post(&world, "11:split", json!({ "key": KEY })).await.expect(200);
    let earlier = pause(&world).await;
    crash(&world, "a").await;
    crash(&world, "b").await;
    let path = "/meshkit/namespaces/orders?force=true&confirm=orders";
    let deleted = world.call(ADMIN, "DELETE", path, None).await.expect(200);
    let operation = deleted["operation"].as_str().unwrap().parse().unwrap();
    propose(
        &world,
        ShapeNamespace {
            operation,
            done: 0,
            placements: Vec::new(),
        }
        .into(),
    )
    .await;
    world
        .call(ADMIN, "DELETE", "/meshkit/peers/a?confirm=a", None)
        .await
        .expect(200);
    assert_eq!(
        column(&get(&world, PATH).await["changes"], "/kind"),
        "created split deleted"
    );
    let created = create(&world, json!({ "id": "orders", "service": "shop", "shards": 2 })).await;
    place(&world, &created.expect(200), ["c", "c"].into_iter()).await;

    let timeline = get(&world, PATH).await;
    assert_eq!(column(&timeline["changes"], "/shard"), "11 17 17 1");
    assert_eq!(column(&timeline["outages"], "/serving/detail"), "a crashed");
    assert_eq!(column(&why_at(&world, earlier).await["changes"], "/shard"), "11 17");
    for (path, owners) in [(PATH.to_owned(), "c"), (format!("{PATH}&at={}", time(earlier)), "")] {
        let limited = world.call(OWN_SERVICE, "GET", &path, None).await.expect(200);
        assert_eq!(column(&limited["changes"], "/owner"), owners);
        assert_eq!(limited["outages"], json!([]));
    }
}

#[tokio::test]
async fn long_timeline_keeps_its_latest_part_and_names_the_rest() {
    let world = orders().await;
    for round in 0..110 {
        post(&world, "11:split", json!({})).await.expect(200);
        post(&world, "16:merge", json!({ "other": 17 })).await.expect(200);
        if round < 20 {
            pause(&world).await;
        }
    }
    let latest = get(&world, PATH).await;
    assert_eq!(latest["changes"].as_array().unwrap().len(), 200);
    assert!(column(&latest["unknown"], "").contains("left out"), "{latest}");
    let rest = get(&world, &format!("{PATH}&at={}", latest["from"].as_str().unwrap())).await;
    let revisions = [&rest, &latest]
        .map(|part| column(&part["changes"], "/revision"))
        .join(" ");
    assert_eq!(std::collections::BTreeSet::from_iter(revisions.split(' ')).len(), 221);
}

#[tokio::test]
async fn invalid_questions_are_refused() {
    let world = orders().await;
    let ask = async |query: &str| {
        world
            .call(READ, "GET", &format!("/meshkit/shards:why?namespace={query}"), None)
            .await
    };
    for (query, field) in [
        ("orders", "key"),
        ("orders&keyHash=12", "keyHash"),
        ("orders&key=a&keyHash=0000000000000000", "keyHash"),
        ("orders&key=a&since=-1s", "since"),
        ("orders&key=a&at=1960-01-01T00:00:00Z", "at"),
    ] {
        assert_eq!(ask(query).await.refused(400, "invalid_argument")["field"], field);
    }
    ask("odrers&key=a").await.refused(404, "not_found");
    let future = ask("orders&key=a&at=9999-01-01T00:00:00Z").await.expect(200);
    assert!(column(&future["unknown"], "").contains("the present"), "{future}");
}

#[tokio::test]
async fn unwatched_period_is_listed_also_for_a_time_before_its_first_commit() {
    let world = orders().await;
    let before = pause(&world).await;
    pause(&world).await;
    begin_move(&world, 11, "b").await;
    let since_ms = pause(&world).await;
    let mut period = UnwatchedPeriod {
        since_ms,
        lost_ms: since_ms,
        until_ms: None,
    };
    propose(&world, RecordUnwatched { period }.into()).await;
    assert_eq!(
        get(&world, PATH).await["unwatched"],
        json!([{ "since": time(since_ms) }])
    );

    let until_ms = pause(&world).await;
    period.until_ms = Some(until_ms);
    propose(&world, RecordUnwatched { period }.into()).await;
    let listed = json!([{ "since": time(since_ms), "until": time(until_ms) }]);
    assert_eq!(get(&world, PATH).await["unwatched"], listed);
    assert_eq!(why_at(&world, since_ms).await["unwatched"], listed);
    assert_eq!(why_at(&world, before).await["unwatched"], json!([]));
}
