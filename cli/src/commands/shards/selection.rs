//! Selects the shards that a command acts on: one, or all of a namespace.

use std::{collections::BTreeMap, fmt, future::Future, sync::Arc};

use api_client::{Answer, Client, Error};
use proto::v1::{
    DiffShardsRequest, GetNamespaceRequest, GetShardRequest, ListShardsRequest, ListShardsResponse, Shard,
    shard::Status,
};
use tokio::task::JoinSet;

use crate::{
    app::App,
    failure::Failure,
    listing,
    mutation::{self, MutationArgs, ResultVerb},
    output::{Format, format_count, json, sanitize},
    progress, values,
};

/// Concurrent requests for `--all`. The nodes commit concurrent requests in one batch.
const CONCURRENCY: usize = 16;
/// Maximum number of rejections printed. The rest are only counted.
const REFUSALS_SHOWN_MAX: usize = 10;

/// A shard on the command line.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    pub namespace: String,
    pub shard: u32,
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.shard)
    }
}

impl Id {
    /// Returns the request that reads the shard's current state.
    pub fn get_request(&self) -> GetShardRequest {
        GetShardRequest {
            namespace: self.namespace.clone(),
            shard: self.shard,
            at_revision: 0,
        }
    }
}

/// Parses `orders/12`.
pub fn parse_shard_id(text: &str) -> Result<Id, String> {
    let wrong = || "write NAMESPACE/NUMBER, such as orders/12".to_owned();
    let (namespace, number) = text.split_once('/').ok_or_else(wrong)?;
    let namespace = values::id(namespace).map_err(|why| format!("the namespace `{namespace}`: {why}"))?;
    if number.is_empty() || !number.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(wrong());
    }
    let shard = number
        .parse()
        .map_err(|_| "shard numbers range from 0 to at most 65535".to_owned())?;
    Ok(Id { namespace, shard })
}

/// One shard, or all of a namespace.
#[derive(Debug, clap::Args)]
pub struct ShardSelector {
    /// The shard, such as orders/12; with --all, a namespace
    #[arg(value_name = "NAMESPACE/NUMBER")]
    shard: String,
    /// Apply to every eligible shard of the namespace, a few at a time
    #[arg(long)]
    all: bool,
}

/// Arguments of the commands that take only a shard selection.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub selector: ShardSelector,
    #[command(flatten)]
    pub mutation: MutationArgs,
}

/// The shards that the user selected.
pub enum Selection {
    One(Id),
    All(String),
}

impl ShardSelector {
    /// Parses the selection.
    pub fn selection(self) -> Result<Selection, Failure> {
        let Self { shard, all } = self;
        match all {
            true => match values::id(&shard) {
                Ok(namespace) => Ok(Selection::All(namespace)),
                Err(_) => Err(Failure::usage(
                    format!("--all needs a namespace, and `{shard}` is not one"),
                    "name a namespace, such as `orders --all`, or omit --all",
                )),
            },
            false => parse_shard_id(&shard).map(Selection::One).map_err(|why| {
                Failure::usage(
                    format!("`{shard}` is not a shard"),
                    format!("{why}; `{shard} --all` selects every shard of a namespace"),
                )
            }),
        }
    }
}

/// The status transition that a command applies to shards.
pub struct Transition {
    /// The past participle for the output, such as "paused".
    pub done: &'static str,
    /// The required status. `None` accepts any status except `to`.
    pub from: Option<Status>,
    /// The resulting status.
    pub to: Status,
}

/// Runs `call` for one shard, or for each eligible shard of a namespace.
pub async fn change<F>(
    app: &mut App<'_>,
    selection: Selection,
    args: &MutationArgs,
    transition: Transition,
    call: impl Fn(Client, Id) -> F + Send + Sync + 'static,
) -> Result<(), Failure>
where
    F: Future<Output = api_client::Result<Answer<Shard>>> + Send + 'static,
{
    let client = app.client()?;
    match selection {
        Selection::One(id) => {
            let read_current = || client.get_shard(id.get_request());
            let call = || call(client.clone(), id.clone());
            mutation::run(app, args, ResultVerb::Changed(transition.done), read_current, call).await?;
            Ok(())
        }
        Selection::All(namespace) => apply_to_each(app, &client, &namespace, args, &transition, call).await,
    }
}

async fn apply_to_each<F>(
    app: &mut App<'_>,
    client: &Client,
    namespace: &str,
    args: &MutationArgs,
    transition: &Transition,
    call: impl Fn(Client, Id) -> F + Send + Sync + 'static,
) -> Result<(), Failure>
where
    F: Future<Output = api_client::Result<Answer<Shard>>> + Send + 'static,
{
    if !args.if_match.is_empty() || !args.idempotency_key.is_empty() || args.if_revision.is_some() {
        return Err(Failure::usage(
            "--if-match, --if-revision and --idempotency-key cannot be combined with --all",
            "omit them, or name one shard",
        ));
    }
    let (selection, all) = select_shards(client, namespace, transition).await?;
    let mut remaining = selection.iter();
    let (call, mut in_flight) = (Arc::new(call), JoinSet::new());
    let mut responses: BTreeMap<Id, Answer<Shard>> = BTreeMap::new();
    let mut refused: Vec<(Id, Error)> = Vec::new();
    let bar = progress::start_bar(app);
    loop {
        bar.set_message(format!(
            "{} of {}",
            responses.len() + refused.len(),
            format_count(selection.len() as u64, "shard")
        ));
        while in_flight.len() < CONCURRENCY
            && let Some(id) = remaining.next()
        {
            let (call, client, id) = (Arc::clone(&call), client.clone(), id.clone());
            in_flight.spawn(async move { (id.clone(), call(client, id).await) });
        }
        match in_flight.join_next().await {
            None => break,
            Some(Ok((id, Ok(response)))) => drop(responses.insert(id, response)),
            Some(Ok((id, Err(error)))) => refused.push((id, error)),
            Some(Err(error)) => return Err(std::io::Error::other(error).into()),
        }
    }
    bar.finish_and_clear();
    show(
        app,
        namespace,
        &responses,
        all.saturating_sub(selection.len()),
        args.dry_run,
        transition.done,
    )?;
    report_rejections(app, refused, selection.len(), transition.done)
}

/// Returns the current number of a namespace's shards.
pub async fn count_shards(client: &Client, namespace: &str) -> Result<u32, Failure> {
    let get = GetNamespaceRequest {
        id: namespace.to_owned(),
    };
    let response = client.get_namespace(get).await?;
    let (Some(_), Some(revision)) = (response.message.elastic, response.meta.revision) else {
        return Ok(response.message.shards);
    };
    // The diff of a revision with itself counts its shards.
    let request = DiffShardsRequest {
        namespace: namespace.to_owned(),
        from_revision: revision,
        to_revision: revision,
    };
    Ok(client.diff_shards(request).await?.message.shards)
}

/// Returns the eligible shards of a namespace, and its total number of shards.
async fn select_shards(client: &Client, namespace: &str, transition: &Transition) -> Result<(Vec<Id>, usize), Failure> {
    let all = count_shards(client, namespace).await?;
    let list = |limit, cursor| {
        client.list_shards(ListShardsRequest {
            limit,
            cursor,
            namespace: namespace.to_owned(),
            status: transition.from.unwrap_or_default().into(),
            ..ListShardsRequest::default()
        })
    };
    let mut found = Vec::new();
    listing::for_each_page(list, |page: ListShardsResponse| {
        let items = page.items.into_iter().filter(|shard| shard.status() != transition.to);
        found.extend(items.map(|shard| Id {
            namespace: shard.namespace,
            shard: shard.shard,
        }));
    })
    .await?;
    Ok((found, all as usize))
}

/// Prints one summary line in the table format, otherwise the changed shards.
fn show(
    app: &mut App<'_>,
    namespace: &str,
    responses: &BTreeMap<Id, Answer<Shard>>,
    others: usize,
    dry_run: bool,
    done: &str,
) -> Result<(), Failure> {
    let metas = || responses.values().map(|response| &response.meta);
    let list = ListShardsResponse {
        items: responses.values().map(|response| response.message.clone()).collect(),
        revision: metas().filter_map(|meta| meta.revision).max().unwrap_or_default(),
        epoch: metas().filter_map(|meta| meta.epoch).max().unwrap_or_default(),
        ..ListShardsResponse::default()
    };
    match app.format() {
        Format::Table => {
            let (would, note) = match dry_run {
                true => ("would be ", " (dry run, nothing was changed)"),
                false => ("", ""),
            };
            let others = match others {
                0 => String::new(),
                others => format!("; {others} needed no change"),
            };
            let line = format!(
                "namespace/{}: {} {would}{done}{others}{note}",
                sanitize(namespace),
                format_count(list.items.len() as u64, "shard"),
            );
            Ok(app.print_line(&line)?)
        }
        Format::Json => Ok(app.print(&json::pretty(&list)?)?),
        Format::Yaml => Ok(app.print(&json::yaml(&list)?)?),
        Format::Wide | Format::Jsonl | Format::Name => listing::write(app, &list.items),
    }
}

/// Prints the rejections, and fails if there are any.
fn report_rejections(
    app: &mut App<'_>,
    mut refused: Vec<(Id, Error)>,
    total: usize,
    done: &str,
) -> Result<(), Failure> {
    refused.sort_by(|a, b| a.0.cmp(&b.0));
    // Waiting for approval is not a failure.
    let (waiting, refused): (Vec<_>, Vec<_>) = refused.into_iter().partition(|(_, error)| error.approval().is_some());
    for (id, error) in waiting.iter().chain(&refused).take(REFUSALS_SHOWN_MAX) {
        app.streams.eprint(&format!(
            "shard/{id}: {} ({})",
            sanitize(error.detail()),
            sanitize(error.code())
        ));
    }
    let Some((first, error)) = refused.first() else {
        return Ok(());
    };
    let detail = format!(
        "{} of {} were not {done}; the first is {first}: {}",
        refused.len(),
        format_count(total as u64, "shard"),
        error.detail()
    );
    Err(Error::local(error.code(), error.status(), detail, error.hint()).into())
}

/// Calls [`change`] for a request that only names a shard. Takes the request's type and the SDK method.
macro_rules! ask {
    ($app:expr, $selection:expr, $mutation:expr, $transition:expr, $request:ident, $call:ident) => {{
        let mut request = $request::default();
        $mutation.copy_into(&mut request);
        let call = move |client: api_client::Client, id: selection::Id| {
            let request = $request {
                namespace: id.namespace,
                shard: id.shard,
                ..request.clone()
            };
            async move { client.$call(request).await }
        };
        selection::change($app, $selection, &$mutation, $transition, call).await
    }};
}
pub(super) use ask;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_id_parses_as_namespace_and_number() {
        let read = parse_shard_id("orders.v-2/12").unwrap();
        assert_eq!((read.namespace.as_str(), read.shard), ("orders.v-2", 12));
        assert_eq!(read.to_string(), "orders.v-2/12");
        for bad in [
            "",
            "orders",
            "orders/",
            "/1",
            "orders/+1",
            "orders/-1",
            "orders/1/2",
            "Orders/1",
            "orders/99999999999",
            "orders/1 ",
        ] {
            assert!(parse_shard_id(bad).is_err(), "{bad}");
        }
    }
}
