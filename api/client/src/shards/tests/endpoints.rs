//! Owners' endpoints in the map and in its file.

use super::*;

fn served_at(index: u32, owner: &str, endpoint: &str, revision: u64) -> Update {
    let mut shard = shard("orders", index, owner, revision, revision);
    shard.owner_endpoints = vec![endpoint.to_owned()];
    is(shard, revision)
}

fn three_shards() -> View {
    let mut view = view(3);
    view.apply_update(served_at(0, "a", "a:1", 21));
    view.apply_update(served_at(1, "b", "b:1", 22));
    view.apply_update(served_at(2, "a", "a:1", 23));
    view
}

fn endpoints(view: &View) -> [String; 3] {
    [0, 1, 2].map(|index| view.shard("orders", index).unwrap().endpoints().join(","))
}

#[test]
fn endpoints_follow_moves_and_changes_of_the_owner() {
    let mut view = three_shards();
    let changes = vec![Change::Endpoints {
        peer: "a".to_owned(),
        endpoints: vec!["a:2".to_owned(), "a:3".to_owned()],
    }];
    view.apply_update(Update::Revision { revision: 24, changes });
    assert_eq!(endpoints(&view), ["a:2,a:3", "b:1", "a:2,a:3"]);
    view.apply_update(served_at(0, "b", "b:1", 25));
    view.raise_epoch(2);
    assert_eq!(endpoints(&view), ["b:1", "b:1", "a:2,a:3"]);
}

#[test]
fn a_disabled_shard_has_no_endpoints() {
    let mut disabled = shard("orders", 0, "a", 30, 30);
    disabled.owner_endpoints = vec!["a:1".to_owned()];
    disabled.set_status(Status::Disabled);
    let mut view = three_shards();
    view.apply_update(is(disabled, 30));
    assert_eq!(endpoints(&view), ["", "b:1", "a:1"]);
}

#[test]
fn the_file_stores_endpoints_once_per_owner() {
    let bytes = Saved::from_view(&three_shards(), "mesh", "", "token", 1).encode();
    assert_eq!(bytes.windows(3).filter(|text| text == b"a:1").count(), 1);
    assert_eq!(
        endpoints(&Saved::decode(&bytes).unwrap().to_view()),
        ["a:1", "b:1", "a:1"]
    );
}
