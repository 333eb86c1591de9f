//! `mesh clusters failback`

use api_client::methods::FailbackCluster;
use proto::v1::FailbackClusterRequest;

use super::failover::{self, FailoverArgs, FailoverKind};
use crate::{app::App, failure::Failure};

/// The cluster that takes over.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The cluster's id [default: the cluster that was active before]
    id: Option<String>,
    #[command(flatten)]
    failover: FailoverArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let request = FailbackClusterRequest {
        id: args.id.unwrap_or_default(),
        confirm: args.failover.confirm.clone(),
        ..FailbackClusterRequest::default()
    };
    failover::run::<FailbackCluster>(app, FailoverKind::Failback, request, &args.failover).await
}
