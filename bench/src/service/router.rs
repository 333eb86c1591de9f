//! Lookups in a live router, and its start from a file after every node was killed.

use std::{
    collections::HashMap,
    hint::black_box,
    time::{Duration, Instant},
};

use api_client::Router;
use harness::Mesh;
use proto::v1::RegisterPeerRequest;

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
    let lookup = time_lookups(&keys, |key| router.owner(key).ok().map(|route| route.endpoints().len()))?;
    let figure = format!("`Router::owner` at {shards} shards");
    report.check(
        &figure,
        format!("{lookup:?}"),
        "< 1 µs",
        lookup < Duration::from_micros(1),
    );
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
