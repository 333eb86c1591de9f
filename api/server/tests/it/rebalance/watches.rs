//! Watches of plans and of the controller.

use serde_json::{Value, json};
use statemachine::record::{Guardrail, GuardrailRule};

use super::{PLANS, act, advance, column, complete, create, skewed, text};
use crate::{watches::Events, world::World};

/// Opens a watch, and returns it with the records of its snapshot.
async fn open(world: &World, path: &str, query: &str) -> (Events, Value) {
    let mut events = Events::of(world, 1, &format!("{path}?snapshot=true{query}")).await;
    assert_eq!(events.next_non_progress().await.name, "begun");
    let items = events.next_non_progress().await.data["snapshot"]["items"].take();
    (events, items)
}

async fn next_changes(events: &mut Events) -> Value {
    events.next_non_progress().await.data["unit"]["changes"].take()
}

#[tokio::test]
async fn plan_watch_shows_guardrail_hits_and_progress_and_resumes() {
    let world = skewed(World::one().await).await;
    let (_, plan) = (create(&world).await, create(&world).await);
    let (path, id) = (format!("{PLANS}:watch"), text(&plan["id"]));
    let (mut events, items) = open(&world, &path, &format!("&id={id}")).await;
    assert_eq!(column(&column(&items, "rebalancePlan"), "id"), json!([id]));
    let (mut pending, _) = open(&world, &path, "&state=PENDING").await;
    act(&world, &plan, "approve").await.expect(200);
    assert_eq!(
        column(&next_changes(&mut pending).await, "type"),
        json!(["REMOVED", "REMOVED"])
    );
    let token = events.next_non_progress().await.id.unwrap();
    advance(&world, &plan, Some(Guardrail::new(GuardrailRule::MassSilence, 50, 30))).await;
    advance(&world, &plan, None).await;

    let mut resumed = Events::of(&world, 1, &format!("{path}?id={id}&token={token}")).await;
    assert_eq!(resumed.next_non_progress().await.name, "begun");
    for events in [&mut events, &mut resumed] {
        let hit = &next_changes(events).await[0]["after"]["rebalancePlan"]["throttled"];
        assert_eq!(
            ["rule", "measured", "limit"].map(|field| text(&hit[field])),
            ["mass_silence", "50%", "30%"]
        );
        let head = &next_changes(events).await[0]["after"]["rebalancePlan"];
        assert_eq!(head["progress"]["done"], 1);
        assert!(
            head["throttled"].is_null() && head["progress"]["timeLeft"].is_string(),
            "{head}"
        );
    }
}

#[tokio::test]
async fn controller_watch_follows_its_states() {
    let world = skewed(World::one().await).await;
    let (mut events, _) = open(&world, "/meshkit/rebalancer:watch", "").await;
    complete(&world, &create(&world).await).await;
    for state in ["planPending", "executing", "completed"] {
        assert_eq!(
            next_changes(&mut events).await[0]["after"]["rebalancer"]["state"],
            state
        );
    }
    let (_, items) = open(&world, "/meshkit/rebalancer:watch", "").await;
    assert_eq!(items[0]["rebalancer"]["state"], "completed");
}

#[tokio::test]
async fn mesh_watch_sends_the_rebalancers_kinds_only_if_they_are_named() {
    let world = skewed(World::one().await).await;
    let plan = create(&world).await;
    let (mut released, items) = open(&world, "/meshkit/watch", "").await;
    assert!(!items.to_string().contains(text(&plan["id"])), "{items}");
    let (mut named, items) = open(&world, "/meshkit/watch", "&kinds=rebalance-plan&kinds=rebalancer").await;
    assert_eq!(items.as_array().unwrap().len(), 2);
    complete(&world, &plan).await;
    assert_eq!(column(&next_changes(&mut released).await, "kind"), json!(["shard"]));
    assert_eq!(
        column(&next_changes(&mut named).await, "kind"),
        json!(["rebalance-plan", "rebalancer"])
    );
}
