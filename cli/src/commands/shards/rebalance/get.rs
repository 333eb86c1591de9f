//! `mesh shards rebalance get`

use super::next_step::next_step;
use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{Show as _, rebalance},
};

/// The plan to show.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The plan's id
    #[arg(value_parser = super::plan_id)]
    plan: String,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let plan = super::fetch(&app.client()?, &args.plan).await?;
    listing::show_response(app, &plan, &plan.name(), |display| {
        rebalance::plan::render(&plan, display)
    })?;
    match next_step(app, &plan) {
        Some(step) if app.format().is_table() => Ok(app.print_line(&format!("\n{step}"))?),
        Some(_) | None => Ok(()),
    }
}
