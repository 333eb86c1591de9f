//! `mesh shards disable`

use proto::v1::{DisableShardRequest, GetNamespaceRequest, shard::Status};

use super::selection::{self, Args, Selection, Transition};
use crate::{
    app::App,
    failure::Failure,
    output::{clean, count},
    prompt,
};

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let selection = args.selector.selection()?;
    let sure = args.mutation.yes || args.mutation.dry_run;
    let question = question(app, &selection, !sure).await?;
    prompt::confirm(app, sure, &question).await?;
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
async fn question(app: &App<'_>, selection: &Selection, asks: bool) -> Result<String, Failure> {
    Ok(match selection {
        Selection::One(id) => format!("Disable shard {id}? It is not served until it is enabled."),
        Selection::All(namespace) if asks && app.streams.can_ask => {
            let request = GetNamespaceRequest { id: namespace.clone() };
            let shards = app.client()?.get_namespace(request).await?.message.shards;
            let shards = count(shards.into(), "shard");
            format!(
                "Disable all {shards} of namespace {}? They are not served until they are enabled.",
                clean(namespace)
            )
        }
        Selection::All(namespace) => format!(
            "Disable all shards of namespace {}? They are not served until they are enabled.",
            clean(namespace)
        ),
    })
}
