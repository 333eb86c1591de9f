//! `mesh shards rebalance status`

use proto::v1::GetRebalancerRequest;

use crate::{app::App, failure::Failure, listing, output::rebalance::controller};

pub async fn run(app: &mut App<'_>) -> Result<(), Failure> {
    let client = app.client()?;
    let rebalancer = client.get_rebalancer(GetRebalancerRequest {}).await?.message;
    // If the plan cannot be read, the status still names it.
    let plan = match app.format().is_table() && !rebalancer.plan.is_empty() {
        true => super::fetch(&client, &rebalancer.plan).await.ok(),
        false => None,
    };
    listing::show_response(app, &rebalancer, controller::NAME, |display| {
        controller::status(&rebalancer, plan.as_ref(), display)
    })
}
