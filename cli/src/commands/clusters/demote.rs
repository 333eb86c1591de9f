//! `mesh clusters demote`

use api_client::methods::DemoteCluster;
use proto::v1::DemoteClusterRequest;

use super::failover::{self, FailoverArgs, FailoverKind};
use crate::{app::App, failure::Failure};

/// The cluster that hands over.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The cluster's id
    id: String,
    #[command(flatten)]
    failover: FailoverArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let request = DemoteClusterRequest {
        id: args.id,
        confirm: args.failover.confirm.clone(),
        ..DemoteClusterRequest::default()
    };
    failover::run::<DemoteCluster>(app, FailoverKind::Demote, request, &args.failover).await
}
