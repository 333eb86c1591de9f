//! `mesh shards disable`

use proto::v1::{DisableShardRequest, shard::Status};

use super::selection::{self, Args, Selection, Transition};
use crate::{
    app::App,
    failure::Failure,
    output::{format_count, sanitize},
    prompt,
};

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let selection = args.selector.selection()?;
    let confirmed = args.mutation.yes || args.mutation.dry_run;
    if let Selection::One(id) = &selection
        && app.streams.can_prompt
    {
        let client = app.client()?;
        prompt::require_record(app, confirmed, client.get_shard(id.get_request())).await?;
    }
    let question = build_prompt(app, &selection, !confirmed).await?;
    prompt::confirm(app, confirmed, &question).await?;
    let transition = Transition {
        done: "disabled",
        from: None,
        to: Status::Disabled,
    };
    selection::ask!(
        app,
        selection,
        args.mutation,
        transition,
        DisableShardRequest,
        disable_shard
    )
}

/// Returns the prompt. It includes the number of shards only if it will be shown at a terminal.
async fn build_prompt(app: &App<'_>, selection: &Selection, needs_prompt: bool) -> Result<String, Failure> {
    Ok(match selection {
        Selection::One(id) => format!("Disable shard {id}? It is not served until it is enabled."),
        Selection::All(namespace) if needs_prompt && app.streams.can_prompt => {
            let shards = selection::count_shards(&app.client()?, namespace).await?;
            let shards = format_count(shards.into(), "shard");
            format!(
                "Disable all {shards} of namespace {}? They are not served until they are enabled.",
                sanitize(namespace)
            )
        }
        Selection::All(namespace) => format!(
            "Disable all shards of namespace {}? They are not served until they are enabled.",
            sanitize(namespace)
        ),
    })
}
