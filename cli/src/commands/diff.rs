//! `mesh diff`

use super::manifest::{self, InputArgs, Step};
use crate::{app::App, failure::Failure, mutation::MutationArgs};

pub async fn run(app: &mut App<'_>, args: &InputArgs) -> Result<(), Failure> {
    // The mesh may demand these even of a dry run.
    let (reason, ticket) = ("mesh diff".to_owned(), "mesh-diff".to_owned());
    let steps = manifest::plan(
        app,
        args,
        &MutationArgs {
            reason,
            ticket,
            ..Default::default()
        },
        true,
    )
    .await?
    .steps;
    let printed = print(app, &steps);
    match steps.is_empty() {
        true => printed,
        false => Err(Failure::new(
            "differs",
            "the mesh differs from the files",
            "`mesh apply` makes these changes",
        )),
    }
}

/// Prints steps that are not taken.
pub(super) fn print(app: &mut App<'_>, steps: &[Step]) -> Result<(), Failure> {
    for step in steps {
        step.print(app, &format!("would be {}", step.effect))?;
    }
    manifest::print_document(app, steps)
}
