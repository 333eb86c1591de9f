//! Measures writes at the leader of a running mesh while that leader plans.

use std::time::{Duration, Instant};

use proto::v1::{CreateRebalancePlanRequest, RebalancePlan};

use crate::{
    Error, Result,
    link::Link,
    load::{self, Kind, Sample},
    mesh::Mesh,
    shards,
};

const SHARDS_PER_NAMESPACE: u32 = 1_000;
const WRITERS: usize = 4;
const ROUNDS: usize = 3;
const WARMUP: Duration = Duration::from_secs(1);
/// The rows of the table, each with its pause between plans.
const PACES: [(&str, Option<Duration>); 3] = [
    ("no plans", None),
    ("a second between plans", Some(Duration::from_secs(1))),
    ("one plan after the other", Some(Duration::ZERO)),
];

pub fn run(peers: usize, namespaces: usize, window: Duration, progress: impl Fn(&str)) -> Result<String> {
    let runtime = tokio::runtime::Runtime::new().map_err(Error::Runtime)?;
    runtime.block_on(async {
        progress("starting a mesh in which one peer in 10 owns nothing");
        let (mesh, owners) = (Mesh::start()?, peers - peers / 10);
        mesh.register(owners).await?;
        shards::create_namespaces(&mesh, namespaces, SHARDS_PER_NAMESPACE).await?;
        mesh.register_range(owners..peers).await?;
        let writes = load::Plan {
            kind: Kind::Put,
            clients: WRITERS,
            keys: peers,
            warmup: WARMUP,
            window,
        };
        let (target, leader, pids) = (mesh.target()?, mesh.leader().await?, mesh.pids());
        let mut rows = PACES.map(|_| (Vec::new(), Vec::new()));
        for round in 1..=ROUNDS {
            for ((name, pause), (samples, plan_times)) in PACES.into_iter().zip(&mut rows) {
                progress(&format!("writes, round {round}: {name}"));
                let planning = plan_repeatedly(&mesh, pause, WARMUP + window);
                let (sample, times) = tokio::try_join!(load::measure(&target, &leader, &pids, writes), planning)?;
                samples.push(sample);
                plan_times.extend(times);
            }
        }
        let header =
            format!("| {WRITERS} writers | writes/s | p50 ms | p99 ms | failed | plan ms |\n|---|---|---|---|---|---|");
        Ok(PACES
            .iter()
            .zip(rows)
            .fold(header, |table, ((name, _), (samples, times))| {
                table + &row(name, &samples, &times)
            }))
    })
}

/// Requests dry runs of a plan for a while, and returns the time of each.
async fn plan_repeatedly(mesh: &Mesh, pause: Option<Duration>, duration: Duration) -> Result<Vec<Duration>> {
    let Some(pause) = pause else { return Ok(Vec::new()) };
    let (tls, leader) = mesh.leader().await?;
    let (link, operator) = (Link::open(&tls, &leader).await?, mesh.target()?);
    let (end, mut times) = (Instant::now() + duration, Vec::new());
    while Instant::now() < end {
        let request = operator.request(CreateRebalancePlanRequest {
            dry_run: true,
            ..Default::default()
        });
        let start = Instant::now();
        let response = link
            .unary("/meshkit.v1.RebalanceService/CreateRebalancePlan", request)
            .await;
        let plan: RebalancePlan = response.map_err(|error| Error::Grpc {
            doing: "planning".to_owned(),
            error: Box::new(error),
        })?;
        if plan.moves.is_empty() {
            return Err(Error::Invalid("a plan for empty peers has no moves".to_owned()));
        }
        times.push(start.elapsed());
        tokio::time::sleep(pause).await;
    }
    Ok(times)
}

fn row(name: &str, samples: &[Sample], plan_times: &[Duration]) -> String {
    format!(
        "\n| {name} | {} | {} | {} | {} | {} |",
        median(samples.iter().map(|sample| sample.per_second), 0),
        median(samples.iter().map(|sample| sample.p50_us as f64 / 1e3), 1),
        median(samples.iter().map(|sample| sample.p99_us as f64 / 1e3), 1),
        samples.iter().map(|sample| sample.errors).sum::<u64>(),
        median(plan_times.iter().map(|time| time.as_secs_f64() * 1e3), 0),
    )
}

/// Formats the median; empty if there are no values.
fn median(values: impl Iterator<Item = f64>, decimals: usize) -> String {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values
        .get(values.len() / 2)
        .map(|value| format!("{value:.decimals$}"))
        .unwrap_or_default()
}
