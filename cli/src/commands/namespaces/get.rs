//! `mesh namespaces get`

use proto::v1::{DiffShardsRequest, GetNamespaceRequest, Namespace, namespace::Phase};

use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{Format, distribution, format_count, sanitize, shell_quote},
    peers, values,
};

/// Arguments of `mesh namespaces get`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The namespace's id
    #[arg(value_parser = values::id)]
    id: String,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let response = client
        .get_namespace(GetNamespaceRequest { id: args.id.clone() })
        .await?;
    listing::show_record(app, &response.message)?;
    let (Format::Table | Format::Wide, Some(revision)) = (app.format(), response.meta.revision) else {
        return Ok(());
    };
    // Diffing a revision against itself returns each peer's load and no changes.
    let request = DiffShardsRequest {
        namespace: args.id,
        from_revision: revision,
        to_revision: revision,
    };
    let (loads, counted) = match client.diff_shards(request).await {
        Ok(difference) => (difference.message.loads, difference.message.shards),
        // A service's credential reads the namespace, but not its distribution.
        Err(error) if error.code() == "scope_missing" => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    let peers = peers::summary(&client).await;
    let mut text = distribution::render_current(&loads, &peers.weights, app.display_options());
    let namespace = &response.message;
    // A namespace that is being created or deleted does not have all of its shards.
    if matches!(namespace.phase(), Phase::Active | Phase::Reshaping) {
        let owned: u32 = loads.iter().map(|load| load.owned_after).fold(0, u32::saturating_add);
        let shards = namespace.elastic.map_or(namespace.shards, |_| counted);
        text.insert_str(0, &describe_unowned(shards.saturating_sub(owned), namespace));
    }
    if loads.iter().any(|load| load.owned_after > 0) {
        let silent_shards = peers.silent.map(|silent| {
            let loads = loads.iter().filter(|load| silent.contains(&load.peer));
            loads.map(|load| u64::from(load.owned_after)).sum::<u64>()
        });
        if let Some(line) = distribution::describe_silent_owners(silent_shards) {
            text.insert_str(0, &format!("{line}\n"));
        }
    }
    match text.is_empty() {
        true => Ok(()),
        false => Ok(app.print(&format!("\n{text}"))?),
    }
}

/// Returns a line that counts the shards without an owner and points to their candidates.
fn describe_unowned(shards: u32, namespace: &Namespace) -> String {
    let have = if shards == 1 { "has" } else { "have" };
    let see = match namespace.selector.as_str() {
        "" => "`mesh peers list --status active`".to_owned(),
        selector => format!("`mesh peers list --status active -l {}`", shell_quote(selector)),
    };
    match shards {
        0 => String::new(),
        shards if !namespace.service.is_empty() => format!(
            "{} {have} no owner: only peers that joined service {} are eligible (`mesh peers list -o wide`)\n",
            format_count(shards.into(), "shard"),
            sanitize(&namespace.service)
        ),
        shards => format!(
            "{} {have} no owner: {see} shows the eligible peers\n",
            format_count(shards.into(), "shard")
        ),
    }
}
