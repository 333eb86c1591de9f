//! Compares the server's cost per request over HTTP/2 and HTTP/3, using the same REST read.

use std::{
    fmt::Write as _,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use harness::api::wire::{Tls, read_response, start_h2};
use http::Request;
use http_body_util::Empty;
use hyper::client::conn::http2;

use crate::{Error, Result, mesh::Mesh, usage::Usage};

/// Clients that share one connection.
const CLIENTS_PER_CONNECTION: usize = 16;

/// Warm-up time before each measurement.
const WARMUP: Duration = Duration::from_secs(1);

/// The parameters of the measurement.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// Number of closed-loop clients.
    pub clients: usize,
    /// Number of measurements of each transport.
    pub rounds: u32,
    /// Duration of each measurement.
    pub window: Duration,
}

/// The result of one round of one transport.
#[derive(Debug, Clone, Copy)]
struct Sample {
    per_second: f64,
    cpu_us: f64,
}

/// An open connection over either transport. Clones share it.
#[derive(Clone)]
enum Link {
    H2(http2::SendRequest<Empty<Bytes>>),
    H3(api_quic::Client),
}

struct Server {
    tls: Tls,
    address: String,
    token: String,
    pid: u32,
}

/// Starts a mesh and measures both transports alternately. Returns a table.
///
/// # Errors
/// The mesh does not start, or a request fails.
pub fn run(plan: Plan, mut progress: impl FnMut(&str)) -> Result<String> {
    let mesh = Mesh::start()?;
    let runtime = tokio::runtime::Runtime::new().map_err(|error| invalid("cannot start the runtime", &error))?;
    runtime.block_on(async {
        mesh.register(1).await?;
        let to = first_server(&mesh)?;
        let mut samples = [Vec::new(), Vec::new()];
        for round in 1..=plan.rounds {
            for (over_h3, samples) in [false, true].into_iter().zip(&mut samples) {
                let sample = measure(&to, over_h3, plan).await?;
                let name = transport_name(over_h3);
                progress(&format!(
                    "round {round}: {name}: {:.0}/s, {:.1} µs",
                    sample.per_second, sample.cpu_us
                ));
                samples.push(sample);
            }
        }
        Ok(table(plan, samples))
    })
}

fn transport_name(over_h3: bool) -> &'static str {
    if over_h3 { "HTTP/3" } else { "HTTP/2" }
}

fn table(plan: Plan, samples: [Vec<Sample>; 2]) -> String {
    let [h2, h3] = samples.map(|samples| Sample {
        per_second: median(samples.iter().map(|sample| sample.per_second)),
        cpu_us: median(samples.iter().map(|sample| sample.cpu_us)),
    });
    let mut text = format!(
        "One peer read as REST and JSON from one node's local state, {} clients, medians of {} rounds of {} s each.\n\n\
         | | per second | server's CPU µs/request |\n|---|---|---|\n",
        plan.clients,
        plan.rounds,
        plan.window.as_secs()
    );
    for (over_h3, sample) in [(false, h2), (true, h3)] {
        // Writing to a `String` cannot fail.
        let _ = writeln!(
            text,
            "| {} | {:.0} | {:.1} |",
            transport_name(over_h3),
            sample.per_second,
            sample.cpu_us
        );
    }
    let _ = writeln!(text, "\nHTTP/3 costs **{:.2}** times HTTP/2's.", h3.cpu_us / h2.cpu_us);
    text
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

fn first_server(mesh: &Mesh) -> Result<Server> {
    let info = mesh.processes().info();
    let node = info.clusters.iter().flat_map(|cluster| &cluster.nodes).next();
    let node = node.ok_or_else(|| Error::Invalid("there is no node".to_owned()))?;
    let ca = std::fs::read(&info.ca).map_err(|error| invalid("the CA", &error))?;
    Ok(Server {
        tls: Tls::new(&ca, None),
        address: node.api.trim_start_matches("https://").to_owned(),
        token: info.tokens.by_name()["read"].to_owned(),
        pid: node.pid,
    })
}

fn invalid(what: &str, why: &dyn std::fmt::Display) -> Error {
    Error::Invalid(format!("{what}: {why}"))
}

async fn measure(server: &Server, over_h3: bool, plan: Plan) -> Result<Sample> {
    let mut links = Vec::new();
    for _ in 0..plan.clients.div_ceil(CLIENTS_PER_CONNECTION) {
        links.push(open(server, over_h3).await?);
    }
    let completed = Arc::new(AtomicU64::new(0));
    // Dropping the set stops the clients.
    let mut clients = tokio::task::JoinSet::new();
    for (_, link) in (0..plan.clients).zip(links.iter().cycle()) {
        let request = request(server)?;
        clients.spawn(run_client(link.clone(), request, Arc::clone(&completed)));
    }
    tokio::time::sleep(WARMUP).await;
    let sample = || {
        Ok::<_, Error>((
            Instant::now(),
            Usage::of(&[server.pid])?.cpu,
            completed.load(Ordering::Relaxed),
        ))
    };
    let before = sample()?;
    tokio::select! {
        () = tokio::time::sleep(plan.window) => {}
        Some(Ok(failed)) = clients.join_next() => return Err(failed),
    }
    let after = sample()?;
    let requests = (after.2 - before.2) as f64;
    Ok(Sample {
        per_second: requests / (after.0 - before.0).as_secs_f64(),
        cpu_us: after.1.saturating_sub(before.1).as_secs_f64() * 1e6 / requests,
    })
}

fn request(server: &Server) -> Result<Request<()>> {
    let request = Request::get(format!(
        "https://{}/meshkit/peers/{}",
        server.address,
        crate::mesh::peer_id(0)
    ));
    let request = request
        .header("authorization", format!("Bearer {}", server.token))
        .header("mesh-consistency", "local");
    request.body(()).map_err(|error| invalid("a request", &error))
}

async fn open(server: &Server, over_h3: bool) -> Result<Link> {
    let failed = |why: String| invalid(transport_name(over_h3), &why);
    if over_h3 {
        return Ok(Link::H3(server.tls.connect_h3(&server.address).await.map_err(failed)?));
    }
    let stream = server.tls.connect(&server.address, b"h2").await.map_err(failed)?;
    stream.get_ref().0.set_nodelay(true)?;
    Ok(Link::H2(start_h2(stream).await.map_err(failed)?.0))
}

/// Sends requests without pause. Returns only if one fails.
async fn run_client(mut link: Link, request: Request<()>, completed: Arc<AtomicU64>) -> Error {
    loop {
        let request = request.clone().map(|()| Empty::<Bytes>::new());
        let response = match &mut link {
            Link::H2(send) => match send.send_request(request).await {
                Ok(response) => read_response(response).await,
                Err(error) => Err(error.to_string()),
            },
            Link::H3(client) => match client.send(request).await {
                Ok(response) => read_response(response).await,
                Err(error) => Err(error.to_string()),
            },
        };
        match response.map(|response| response.status) {
            Ok(200..300) => completed.fetch_add(1, Ordering::Relaxed),
            Ok(status) => return Error::Invalid(format!("a request returned {status}")),
            Err(why) => return Error::Invalid(format!("a request failed: {why}")),
        };
    }
}
