//! Elastic namespaces in the map, its file and the router.

use std::{
    collections::BTreeMap,
    future::{pending, ready},
    time::Duration,
};

use tokio::time::{Instant, sleep};

use super::{keeper::RunningKeeper, *};
use crate::{
    Route, Router,
    shards::{HashRange, Heard, key_hash},
};

const HALF: u64 = 1 << 63;
/// Its hash is in the upper half.
const KEY: &str = "customer-17";

pub(super) fn ranged(number: u32, first: u64, last: u64, epoch: u64) -> v1::Shard {
    v1::Shard {
        range: Some(v1::HashRange {
            first: format!("{first:016x}"),
            last: format!("{last:016x}"),
        }),
        created_revision: epoch,
        owner_endpoints: vec!["a:1".to_owned()],
        ..shard("orders", number, "a", epoch, epoch)
    }
}

fn read_by(readers: &[&str], mut shard: v1::Shard) -> v1::Shard {
    for reader in readers {
        shard.readers.push((*reader).to_owned());
        shard.reader_endpoints.push(v1::shard::ReaderEndpoints {
            peer: (*reader).to_owned(),
            endpoints: vec![format!("{reader}:1")],
        });
    }
    shard
}

fn halves(epoch: u64) -> Vec<v1::Shard> {
    vec![ranged(1, 0, HALF - 1, epoch), ranged(2, HALF, u64::MAX, epoch)]
}

fn whole(revision: u64, shards: Vec<v1::Shard>) -> Update {
    Update::Whole { revision, shards }
}

fn changes(added: Vec<v1::Shard>, removed: &[u32]) -> Vec<Change> {
    let gone = removed.iter().map(|shard| Change::Gone {
        namespace: "orders".to_owned(),
        shard: *shard,
    });
    added.into_iter().map(Change::Is).chain(gone).collect()
}

fn unit(revision: u64, added: Vec<v1::Shard>, removed: &[u32]) -> Update {
    let changes = changes(added, removed);
    Update::Revision { revision, changes }
}

fn view_of(shards: Vec<v1::Shard>) -> View {
    let mut view = View::default();
    view.apply_update(whole(20, shards));
    view
}

/// Returns the number and the epoch of each shard, in order of hash.
fn layout(view: &View) -> Vec<(u32, u64)> {
    assert!(view.is_complete("orders") && view.uncounted().is_empty());
    let ranges = view.ranges("orders");
    assert_eq!(ranges.len(), view.cells().len());
    ranges
        .iter()
        .map(|one| (one.shard(), one.token().shard_epoch))
        .collect()
}

async fn deliver(kept: &RunningKeeper, update: Update) {
    let token = String::new();
    kept.deliver(Heard::Update { update, token }).await;
}

async fn router_of(shards: Vec<v1::Shard>) -> (RunningKeeper, Router) {
    let kept = RunningKeeper::empty();
    deliver(&kept, whole(20, shards)).await;
    let router = Router::from_map(kept.map(), "orders");
    (kept, router)
}

#[test]
fn split_and_merge_are_applied_whole_in_either_order() {
    for is_reversed in [false, true] {
        let mut view = view_of(vec![ranged(0, 0, u64::MAX, 10)]);
        let steps = [
            (21, changes(halves(21), &[0]), vec![(1, 21), (2, 21)]),
            (22, changes(vec![ranged(0, 0, u64::MAX, 22)], &[1, 2]), vec![(0, 22)]),
        ];
        for (revision, mut changes, expected) in steps {
            if is_reversed {
                changes.reverse();
            }
            view.apply_update(Update::Revision { revision, changes });
            assert_eq!(layout(&view), expected);
            let located = view.locate("orders", KEY.as_bytes()).unwrap();
            assert_eq!(located.shard(), expected.last().unwrap().0);
        }
    }
}

#[test]
fn snapshot_replaces_all_ranges_even_if_a_reused_number_has_a_lower_epoch() {
    let mut view = view_of(vec![ranged(1, 0, HALF - 1, 5), ranged(2, HALF, u64::MAX, 15)]);
    view.apply_update(whole(
        30,
        vec![ranged(2, 0, HALF - 1, 6), ranged(0, HALF, u64::MAX, 16)],
    ));
    assert_eq!(layout(&view), [(2, 6), (0, 16)]);
}

#[test]
fn update_that_would_lower_the_token_of_a_key_is_refused_whole() {
    let older = vec![ranged(0, 0, 9, 30), ranged(3, 10, u64::MAX, 12)];
    for update in [whole(30, older.clone()), unit(30, older, &[1, 2])] {
        let mut view = view_of(vec![ranged(1, 0, HALF - 1, 5), ranged(2, HALF, u64::MAX, 15)]);
        view.apply_update(update);
        assert_eq!((layout(&view), view.refused_older()), (vec![(1, 5), (2, 15)], 1));
    }
}

#[test]
fn repeated_unit_does_not_remove_the_shard_that_reuses_a_number() {
    let mut view = view_of(vec![ranged(0, 0, 9, 18), ranged(1, 10, u64::MAX, 15)]);
    view.apply_update(unit(15, vec![ranged(1, 10, u64::MAX, 15)], &[0]));
    assert_eq!(layout(&view), [(0, 18), (1, 15)]);
}

#[test]
fn new_mesh_epoch_brings_back_a_parent_whose_split_was_lost() {
    let (mut view, mut parent) = (view_of(halves(15)), ranged(0, 0, u64::MAX, 10));
    parent.token.as_mut().unwrap().mesh_epoch = 2;
    view.apply_update(whole(12, vec![parent]));
    assert_eq!(layout(&view), [(0, 10)]);
}

#[test]
fn map_with_a_gap_or_an_invalid_range_is_incomplete() {
    for upper in [ranged(2, HALF, HALF, 10), ranged(2, u64::MAX, HALF, 10)] {
        let view = view_of(vec![ranged(1, 0, HALF - 1, 10), upper]);
        assert!(!view.is_complete("orders"));
        assert_eq!(view.locate("orders", KEY.as_bytes()), Err(Miss::Count));
    }
}

#[test]
fn file_keeps_ranges_and_readers_and_only_then_has_version_2() {
    let encode = |view: &View| Saved::from_view(view, "mesh", "", "token", 1).encode();
    assert_eq!(encode(&view(4))[8..12], [0, 0, 0, 1]);
    let mut view = view_of(halves(10).into_iter().map(|shard| read_by(&["b"], shard)).collect());
    let changes = vec![Change::Endpoints {
        peer: "b".to_owned(),
        endpoints: vec!["b:2".to_owned()],
    }];
    view.apply_update(Update::Revision { revision: 21, changes });
    let bytes = encode(&view);
    assert_eq!(bytes[8..12], [0, 0, 0, 2]);
    let back = Saved::decode(&bytes).unwrap().to_view();
    assert_eq!(
        (back.ranges("orders"), layout(&back)),
        (view.ranges("orders"), layout(&view))
    );
    let located = back.locate("orders", KEY.as_bytes()).unwrap();
    assert_eq!(
        [&located.endpoints()[0], &located.readers()[0].endpoints()[0]],
        ["a:1", "b:2"]
    );
}

#[tokio::test(start_paused = true)]
async fn call_outlasts_a_split_and_only_the_last_removal_deletes_the_namespace() {
    let (kept, router) = router_of(vec![ranged(0, 0, u64::MAX, 10)]).await;
    let slow = router.call(KEY, |route| async move {
        sleep(Duration::from_secs(1)).await;
        Ok::<_, String>(route.shard())
    });
    let (served_by, ()) = tokio::join!(slow, deliver(&kept, unit(21, halves(21), &[0])));
    assert_eq!(served_by.unwrap(), 0, "the request was not repeated");
    let range = router.owner(KEY).unwrap().range().unwrap();
    assert_eq!((range.first, range.contains(key_hash(KEY.as_bytes()))), (HALF, true));
    deliver(&kept, unit(22, Vec::new(), &[1, 2])).await;
    assert_eq!(router.owner(KEY).unwrap_err().code(), "not_found");
}

#[tokio::test(start_paused = true)]
async fn reads_spread_evenly_and_go_to_the_owner_at_once_if_a_reader_fails() {
    let (_kept, router) = router_of(vec![read_by(&["b", "c"], ranged(0, 0, u64::MAX, 10))]).await;
    let mut counts = BTreeMap::new();
    for _ in 0..3_000 {
        let route = router.reader(KEY).unwrap();
        assert_eq!(route.endpoints(), [format!("{}:1", route.peer())]);
        assert_eq!((route.is_reader(), route.to_owner().peer()), (route.peer() != "a", "a"));
        *counts.entry(route.peer().to_owned()).or_insert(0) += 1;
    }
    assert!(
        counts.len() == 3 && counts.values().all(|count| *count > 900),
        "{counts:?}"
    );

    let (began, mut refusals) = (Instant::now(), 0);
    for _ in 0..30 {
        let read = router.call_read(KEY, |route: Route| {
            refusals += usize::from(route.is_reader());
            ready(if route.is_reader() { Err("refused") } else { Ok(()) })
        });
        read.await.unwrap();
    }
    assert!((1..=30).contains(&refusals));
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn read_on_a_silent_reader_is_repeated_once_the_reader_is_removed() {
    let (kept, router) = router_of(vec![read_by(&["b"], ranged(0, 0, u64::MAX, 10))]).await;
    let read = |route: Route| async move {
        if route.is_reader() {
            pending::<()>().await;
        }
        Ok::<_, String>(Instant::now())
    };
    let reads = futures::future::try_join_all((0..20).map(|_| router.call_read(KEY, read)));
    let removal = async {
        sleep(Duration::from_secs(2)).await;
        deliver(&kept, unit(21, vec![ranged(0, 0, u64::MAX, 10)], &[])).await;
    };
    let began = Instant::now();
    let (ends, ()) = tokio::join!(reads, removal);
    assert_eq!((*ends.unwrap().iter().max().unwrap() - began).as_secs(), 2);
}

proptest! {
    /// After any splits, merges and snapshots, the map equals the mesh's ranges.
    #[test]
    fn map_follows_any_splits_and_merges(steps in prop::collection::vec((any::<u64>(), 0..3_u8, any::<bool>()), 1..60)) {
        let mut mesh = vec![(0, HashRange::ALL, 10)];
        let mut view = view_of(vec![ranged(0, 0, u64::MAX, 10)]);
        let record = |&(number, range, epoch): &(u32, HashRange, u64)| ranged(number, range.first, range.last, epoch);
        for (revision, (hash, kind, is_snapshot)) in (21_u64..).zip(steps) {
            let at = mesh.iter().position(|(_, range, _)| range.contains(hash)).unwrap();
            let end = if kind == 0 { mesh.len().min(at + 2) } else { at + 1 };
            let span = HashRange { first: mesh[at].1.first, last: mesh[end - 1].1.last };
            let cuts = if kind == 0 { Vec::new() } else { span.cuts_around(hash, 64) };
            let firsts = [span.first].into_iter().chain(cuts.clone());
            let lasts = cuts.iter().map(|cut| cut - 1).chain([span.last]);
            let free = (0..).filter(|number| mesh.iter().all(|(used, ..)| used != number));
            let ranges = firsts.zip(lasts).map(|(first, last)| HashRange { first, last });
            let new: Vec<_> = ranges.zip(free).map(|(range, number)| (number, range, revision)).collect();
            let old: Vec<u32> = mesh.splice(at..end, new.clone()).map(|(number, ..)| number).collect();
            view.apply_update(match is_snapshot {
                true => whole(revision, mesh.iter().map(record).collect()),
                false => unit(revision, new.iter().map(record).collect(), &old),
            });
            prop_assert_eq!(layout(&view), Vec::from_iter(mesh.iter().map(|(number, _, epoch)| (*number, *epoch))));
        }
    }
}
