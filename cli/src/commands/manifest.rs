//! The mesh's configuration as files, for `mesh export`, `mesh diff` and `mesh apply`.
//!
//! Each kind of record compares the files with the mesh, and yields the [`Step`]s that remove the differences.

pub mod clusters;
mod input;
pub mod keys;
pub mod namespaces;
mod pending;
pub mod settings;
mod step;

use std::{collections::BTreeMap, path::PathBuf};

use self::input::{Input, Mistakes};
pub use self::{
    pending::warn_of_other_requests,
    step::{Request, Step, print_document},
};
use crate::{app::App, failure::Failure, mutation::MutationArgs, values};

/// The values of a record by key, as users write them.
pub type Fields = BTreeMap<String, String>;

/// The files, and how to compare them with the mesh.
#[derive(Debug, clap::Args)]
pub struct InputArgs {
    /// A YAML or JSON file as `mesh export` prints it, a folder of such files, or `-` for standard input (repeatable)
    #[arg(short, long, value_name = "FILE", required = true, value_parser = values::input_file())]
    file: Vec<PathBuf>,
    /// Also delete the namespaces that no file names
    #[arg(long)]
    prune: bool,
    /// With --prune: delete this namespace although its shards are not disabled. Or change its key rules although live
    /// peers have not reported theirs (repeatable)
    #[arg(long, value_name = "ID", value_parser = values::id)]
    confirm: Vec<String>,
    /// Keep the values that the files omit, instead of resetting them to their defaults
    #[arg(long)]
    keep_omitted: bool,
}

impl InputArgs {
    /// Returns a request's `confirm`: the namespace's id if `--confirm` names it, and otherwise nothing.
    fn confirmation(&self, id: &str) -> String {
        let confirmed = self.confirm.iter().find(|confirmed| *confirmed == id);
        confirmed.cloned().unwrap_or_default()
    }
}

/// The result of comparing the files with the mesh.
pub struct Plan {
    pub steps: Vec<Step>,
    input: Input,
    prunes: bool,
}

impl Plan {
    /// Returns true if the files decide about a record, such as `namespace/orders`.
    pub fn covers(&self, record: &str) -> bool {
        let Input {
            settings,
            namespaces,
            clusters,
        } = &self.input;
        match record.split_once('/').unwrap_or((record, "")) {
            ("config", _) => settings.is_some(),
            ("namespace", id) => self.prunes || namespaces.iter().any(|all| all.contains_key(id)),
            ("cluster", id) => clusters.iter().any(|all| all.contains_key(id)),
            _ => false,
        }
    }
}

/// Returns the steps that make the mesh match the files, after the mesh has checked each in a dry run.
/// With `is_read_only`, the caller needs neither the right to take a step nor a confirmation.
pub async fn plan(
    app: &mut App<'_>,
    args: &InputArgs,
    mutation: &MutationArgs,
    is_read_only: bool,
) -> Result<Plan, Failure> {
    let mut mistakes = Mistakes::default();
    let input = Input::read(&args.file, &mut mistakes);
    mistakes.report(app)?;
    if args.prune && input.namespaces.is_none() {
        let detail = "cannot prune: no file has the section `namespaces`";
        return Err(Failure::usage(
            detail,
            "name all files of this mesh; to delete every namespace, write `namespaces: {}`",
        ));
    }
    let client = app.client()?;
    let (mut steps, config) = (Vec::new(), settings::read(&client).await?);
    if let Some(wanted) = &input.settings {
        steps.extend(settings::plan(&config, wanted, args, &mut mistakes));
    }
    if let Some(wanted) = &input.clusters {
        steps.extend(clusters::plan(
            &clusters::read(&client).await?,
            wanted,
            args,
            &mut mistakes,
        ));
    }
    if let Some(wanted) = &input.namespaces {
        let current = namespaces::read(&client).await?;
        // Each dry run sees only one of the new namespaces.
        let limit = settings::number_after(&config, steps.first(), "limits.namespaces").unwrap_or(usize::MAX);
        let mut added = wanted.iter().filter(|(id, _)| !current.contains_key(*id));
        if let Some((id, entry)) = added.nth(limit.saturating_sub(current.len())) {
            mistakes.add(
                entry.place(),
                format!("namespace/{id} exceeds `limits.namespaces`, which is {limit}"),
            );
            mistakes.report(app)?;
        }
        steps.extend(namespaces::plan(&current, wanted, args, &mut mistakes));
    }
    let mut mutation = mutation.clone();
    if is_read_only {
        // `mesh diff` takes no ticket, but the mesh may demand one even of a dry run.
        mutation.ticket = settings::example_ticket(&config);
    }
    let mut changes_limits = false;
    for step in &mut steps {
        match step.check(&client, &mutation).await {
            Ok(()) => changes_limits |= step.differences.iter().any(|one| one.field.starts_with("limits.")),
            Err(error)
                if is_read_only
                    && (matches!(error.code(), "scope_missing" | "confirmation_required")
                        || matches!(step.request, Request::Delete(_))) =>
            {
                step.warn_of_shorter_retention()
            }
            // The dry run has met the present limits.
            Err(error) if error.code() == "resource_exhausted" && changes_limits => {}
            // These are no mistakes of the file.
            Err(error)
                if matches!(error.code(), "scope_missing" | "ticket_required")
                    || error.retryable()
                    || !error.is_remote() =>
            {
                return Err(error.into());
            }
            Err(error) => mistakes.add(step.place_of(&error), step.describe_refusal(&error)),
        }
    }
    mistakes.report(app)?;
    steps.retain(|step| !step.differences.is_empty());
    for step in &mut steps {
        step.warn_of_shards(&client).await;
    }

    Ok(Plan {
        steps,
        input,
        prunes: args.prune,
    })
}
