//! `mesh shards rebalance explain`

use proto::v1::ExplainRebalancerRequest;

use crate::{app::App, failure::Failure, listing, output::rebalance::controller, values};

/// The peer to explain.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only this peer [default: the peers farthest from their fair share]
    #[arg(value_parser = values::id)]
    peer: Option<String>,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let request = ExplainRebalancerRequest {
        peer: args.peer.unwrap_or_default(),
    };
    let explanation = app.client()?.explain_rebalancer(request).await?.message;
    listing::show_response(app, &explanation, controller::NAME, |display| {
        controller::explanation(&explanation, display)
    })
}
