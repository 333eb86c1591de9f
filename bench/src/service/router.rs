//! Lookups in a live router, and its start from a file after every node was killed.

use std::{
    collections::HashMap,
    hint::black_box,
    time::{Duration, Instant},
};

use api_client::{Router, ShardMap, shards::HashRange};
use harness::Mesh;
use proto::v1::{self, RegisterPeerRequest};

use super::{SERVICE, WAIT_TIMEOUT, call_error, create_namespace, new_client};
use crate::{Error, Result, report::Report};

const PEERS: u32 = 100;
const ROUNDS: usize = 9;
/// With four keys per shard, a round visits nearly every shard, in random order.
const KEYS_PER_SHARD: u32 = 4;

pub(super) async fn measure(mesh: &mut Mesh, shards: u32, report: &mut Report) -> Result<()> {
    let admin = new_client(mesh)?;
    for number in 0..PEERS {
        let request = RegisterPeerRequest {
            id: format!("{SERVICE}-127.0.0.1-{}", 9_000 + number),
            endpoints: vec![format!("127.0.0.1:{}", 9_000 + number)],
            ..Default::default()
        };
        admin
            .register_peer(request)
            .await
            .map_err(call_error("registering a peer"))?;
    }
    create_namespace(&admin, "", shards).await?;
    let file = mesh.scratch().join("orders.map");
    let connect = |client| Router::connect(SERVICE).client(client).cache(&file);
    let router = connect(admin)
        .timeout(WAIT_TIMEOUT)
        .await
        .map_err(call_error("loading the map"))?;

    let keys: Vec<_> = (0..KEYS_PER_SHARD * shards)
        .map(|number| format!("customer-{number}"))
        .collect();
    for (router, unit) in [(&router, "shards"), (&elastic_router(shards), "ranges")] {
        let lookup = time_lookups(&keys, |key| router.owner(key).ok().map(|route| route.endpoints().len()))?;
        report.check(
            &format!("`Router::owner` at {shards} {unit}"),
            format!("{lookup:?}"),
            "< 1 µs",
            lookup < Duration::from_micros(1),
        );
    }
    let keys = &keys[..shards as usize];
    let plain: HashMap<_, _> = keys.iter().cloned().zip(0..).collect();
    let lookup = time_lookups(keys, |key| plain.get(key).copied())?;
    report.note(
        &format!("`HashMap::get` at {shards} string keys"),
        format!("{lookup:?}"),
    );

    router.close().await;
    mesh.kill_all()?;
    let mut starts = [Duration::ZERO; ROUNDS];
    for time in &mut starts {
        let start = Instant::now();
        let router = connect(new_client(mesh)?)
            .await
            .map_err(call_error("starting from the file"))?;
        router
            .owner("customer-17")
            .map_err(call_error("routing from the file"))?;
        *time = start.elapsed();
        router.close().await;
    }
    starts.sort();
    let (median, slowest) = (starts[ROUNDS / 2], starts[ROUNDS - 1]);
    let figure = "first route from the file, control plane away: median, slowest";
    report.check(
        figure,
        format!("{median:.1?}, {slowest:.1?}"),
        "< 100 ms",
        slowest < Duration::from_millis(100),
    );
    Ok(())
}

/// Returns a router on a static map of an elastic namespace. Its numbers are not in order of hash, as after many splits.
fn elastic_router(shards: u32) -> Router {
    let mut ranges: Vec<_> = (0..shards)
        .filter_map(|place| HashRange::of_fixed(place, shards))
        .collect();
    ranges.sort_by_key(|range| api_client::shards::key_hash(&range.first.to_be_bytes()));
    let record = |(shard, range): (u32, HashRange)| v1::Shard {
        namespace: SERVICE.into(),
        shard,
        owner: format!("{SERVICE}-127.0.0.1-{}", 9_000 + shard % PEERS),
        owner_endpoints: vec![format!("127.0.0.1:{}", 9_000 + shard % PEERS)],
        range: Some(v1::HashRange {
            first: format!("{:016x}", range.first),
            last: format!("{:016x}", range.last),
        }),
        ..Default::default()
    };
    Router::from_map(ShardMap::fixed(1, (0..).zip(ranges).map(record).collect()), SERVICE)
}

/// Returns the mean time of a lookup in the median round.
fn time_lookups(keys: &[String], lookup: impl Fn(&str) -> Option<usize>) -> Result<Duration> {
    let mut rounds = [Duration::ZERO; ROUNDS];
    for time in &mut rounds {
        let start = Instant::now();
        if let Some(key) = keys.iter().find(|key| black_box(lookup(black_box(key))).is_none()) {
            return Err(Error::Invalid(format!("{key} has no owner")));
        }
        *time = start.elapsed().div_f64(keys.len() as f64);
    }
    rounds.sort();
    Ok(rounds[ROUNDS / 2])
}
