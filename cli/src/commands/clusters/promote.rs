//! `mesh clusters promote`

use api_client::methods::PromoteCluster;
use proto::v1::{GetStatusRequest, PromoteClusterRequest, cluster::Fencing};

use super::failover::{self, FailoverArgs, FailoverKind};
use crate::{app::App, failure::Failure, hand_over};

/// Arguments of `mesh clusters promote`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The cluster's id
    id: String,
    /// Take over without the active cluster, which is down or unreachable. Check the data loss first with --dry-run
    #[arg(long)]
    emergency: bool,
    /// With --emergency: accept the loss of writes that were not replicated
    #[arg(long, requires = "emergency")]
    allow_data_loss: bool,
    /// With --emergency: `manual` overrides the lease; you guarantee that the old active cluster is stopped [default:
    /// the current fencing]
    #[arg(long, value_name = "HOW", value_parser = super::apply::fencing, requires = "emergency")]
    fencing: Option<Fencing>,
    #[command(flatten)]
    failover: FailoverArgs,
}

pub async fn run(app: &mut App<'_>, mut args: Args) -> Result<(), Failure> {
    if !args.emergency && args.failover.mutation.yes && args.failover.confirm.is_empty() {
        // A planned failover loses nothing, so --yes is enough. Only the clusters of a replicated mesh report a role.
        let status = app.client()?.get_status(GetStatusRequest {}).await?.message;
        if !status.role.is_empty() {
            args.failover.confirm.clone_from(&args.id);
        }
    }
    let FailoverArgs { confirm, mutation, .. } = &args.failover;
    if !args.emergency && !mutation.dry_run && *confirm == args.id {
        // Repeating the command completes a failover that is stuck after its commit point.
        let carried = hand_over::relay(&app.client()?, mutation, |running| running.to == args.id).await?;
        if let Some(running) = carried {
            app.eprint_unless_json(&hand_over::delivery_note(&running));
            return failover::wait_and_show(app, &args.id, &running.operation, &args.failover).await;
        }
    }
    let is_manual = args.fencing == Some(Fencing::Manual);
    let kind = if args.emergency {
        FailoverKind::Emergency { is_manual }
    } else {
        FailoverKind::Promote
    };
    let request = PromoteClusterRequest {
        id: args.id,
        emergency: args.emergency,
        allow_data_loss: args.allow_data_loss,
        fencing: args.fencing.unwrap_or_default().into(),
        confirm: confirm.clone(),
        ..PromoteClusterRequest::default()
    };
    failover::run::<PromoteCluster>(app, kind, request, &args.failover).await
}
