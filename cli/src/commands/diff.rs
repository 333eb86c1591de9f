//! `mesh diff`

use super::manifest::{self, InputArgs, Plan};
use crate::{app::App, failure::Failure, mutation::MutationArgs};

pub async fn run(app: &mut App<'_>, args: &InputArgs) -> Result<(), Failure> {
    // The mesh may demand a reason even of a dry run.
    let reason = "mesh diff".to_owned();
    let plan = manifest::plan(
        app,
        args,
        &MutationArgs {
            reason,
            ..Default::default()
        },
        true,
    )
    .await?;

    let printed = print(app, &plan).await;
    if plan.steps.is_empty() {
        return printed;
    }
    Err(Failure::new(
        "differs",
        "the mesh differs from the files",
        "`mesh apply` makes these changes",
    ))
}

/// Prints steps that are not taken, with the warnings that `mesh apply` would give.
pub(super) async fn print(app: &mut App<'_>, plan: &Plan) -> Result<(), Failure> {
    for step in &plan.steps {
        step.print(app, &format!("would be {}", step.effect))?;
    }
    manifest::print_document(app, &plan.steps)?;
    manifest::warn_of_other_requests(app, plan, None).await
}
