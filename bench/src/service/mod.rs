//! Benchmarks of a sharded service: router lookups, a router's start from its file, and many joins at once.

mod joins;
mod router;

use std::time::{Duration, Instant};

use api_client::{
    Client, Context,
    context::{Environment, Flags},
};
use harness::Mesh;
use proto::v1::CreateNamespaceRequest;

use crate::{Error, Result, report::Report};

const SERVICE: &str = "orders";
/// Timeout for every wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The sizes of the measurements.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Options {
    /// Shards of the router's namespace. 0 leaves the router out.
    #[arg(long, default_value_t = 65_536, value_parser = clap::value_parser!(u32).range(0..=65_536))]
    shards: u32,
    /// Members that join, each with its own connections. 0 leaves the joins out.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(0..=2_000))]
    joins: u32,
    /// Shards of the joined namespace, per member.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=32))]
    shards_per_member: u32,
}

/// Runs each measurement on a mesh of its own, with default settings.
///
/// # Errors
/// A mesh does not start, or a call fails.
pub fn run(options: Options, progress: impl Fn(&str)) -> Result<Report> {
    let runtime = tokio::runtime::Runtime::new().map_err(Error::Runtime)?;
    let mut report = Report::default();
    if options.shards > 0 {
        progress("measuring the router");
        let mut mesh = Mesh::start(harness::Options::default())?;
        runtime.block_on(router::measure(&mut mesh, options.shards, &mut report))?;
    }
    if options.joins > 0 {
        progress("measuring joins");
        let mesh = Mesh::start(harness::Options::default())?;
        runtime.block_on(joins::measure(&mesh, options, &mut report, &progress))?;
    }
    Ok(report)
}

pub(crate) fn call_error(doing: &str) -> impl Fn(api_client::Error) -> Error {
    move |error| Error::Call {
        doing: doing.to_owned(),
        error,
    }
}

/// Returns an admin's client, which shares no connection with any other.
pub(crate) fn new_client(mesh: &Mesh) -> Result<Client> {
    let flags = Flags {
        context: Some(mesh.context("admin")),
        ..Flags::default()
    };
    let environment: Environment = std::iter::empty().collect();
    Context::load(&flags, &environment)
        .and_then(|context| Client::new(&context))
        .map_err(call_error("creating a client"))
}

/// Creates the namespace. With an empty `service`, registered peers hold its shards.
async fn create_namespace(admin: &Client, service: &str, shards: u32) -> Result<()> {
    let request = CreateNamespaceRequest {
        id: SERVICE.into(),
        service: service.into(),
        shards,
        ..Default::default()
    };
    admin
        .create_namespace(request)
        .await
        .map(drop)
        .map_err(call_error("creating the namespace"))
}

/// Returns the time from `start` until `condition` holds, or `None` at the deadline.
async fn time_until(start: Instant, mut condition: impl AsyncFnMut() -> Result<bool>) -> Result<Option<Duration>> {
    while start.elapsed() < WAIT_TIMEOUT {
        if condition().await? {
            return Ok(Some(start.elapsed()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(None)
}
