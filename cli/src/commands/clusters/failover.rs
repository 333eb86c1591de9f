//! The flow that promote, demote and failback share: dry run, start, and waiting for the result.

use std::time::Duration;

use api_client::{Answer, CallOptions, Client, Method, Mutation, context::Origin};
use proto::v1::{Cluster, GetClusterRequest, Operation};

use super::hand_over;
use crate::{
    app::App,
    failure::Failure,
    listing,
    mutation::{self, Effect, MutationArgs},
    output::{Show as _, clean, replication::failover::findings, shell_word, word},
    wait::{self, WaitArgs},
};

/// The default time limit of the request, which may wait for contact or for a lease to end.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// A failover that takes longer than this may be stuck at the hand-over.
const CARRY_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Flags of every failover.
#[derive(Debug, clap::Args)]
pub(super) struct FailoverArgs {
    /// Repeat the cluster's id to confirm; a failover is hard to undo
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    pub(super) confirm: String,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    pub(super) mutation: MutationArgs,
}

/// The kind of failover that the operator asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Promote,
    Demote,
    Failback,
    Emergency { is_manual: bool },
}

/// Sends the request and prints the result.
pub(super) async fn run<M>(
    app: &mut App<'_>,
    kind: Kind,
    mut request: M::Request,
    args: &FailoverArgs,
) -> Result<(), Failure>
where
    M: Method<Request: Mutation, Response = Cluster>,
{
    let client = app.client()?;
    args.mutation.apply(&mut request);
    let options = CallOptions {
        timeout: (*app.context()?.timeout_origin() == Origin::Default).then_some(REQUEST_TIMEOUT),
        ..CallOptions::default()
    };
    let answer = match client.call::<M>(request, options).await {
        Err(mut error) if app.format().is_table() && client.active_cluster().is_some() => {
            if let Some(preview) = error.take_preview() {
                app.text(&format!("Nothing was changed.\n{}", findings(&preview, app.look())))?;
            }
            return Err(error.into());
        }
        result => result?,
    };
    let cluster = &answer.message;
    let is_failover = answer
        .meta
        .preview
        .as_ref()
        .is_some_and(|preview| preview.epoch.is_some());
    if args.mutation.dry_run && is_failover && app.format().is_table() {
        return show_dry_run(app, kind, &answer, client.active_cluster(), &args.mutation);
    }
    if !args.mutation.dry_run && matches!(kind, Kind::Emergency { .. }) {
        show_role(app, &answer, None)?;
        return Ok(app.suggest("mesh replication status")?);
    }
    if args.mutation.dry_run || cluster.operation.is_empty() {
        let effect = Effect::Changed(if kind == Kind::Demote { "demoted" } else { "promoted" });
        let now = || client.get_cluster(GetClusterRequest { id: cluster.id.clone() });
        let sent = || std::future::ready(Ok(answer.clone()));
        return mutation::record(app, &args.mutation, effect, now, sent).await.map(drop);
    }
    if args.wait.wait {
        return finish(app, &cluster.id, &cluster.operation, args).await;
    }
    let step = if kind == Kind::Demote {
        "handing over"
    } else {
        "taking over"
    };
    let line = format!("{} is {step} (operation {})", cluster.name(), cluster.operation);
    listing::response(app, cluster, &cluster.name(), |_| format!("{}\n", clean(&line)))?;
    Ok(app.suggest(&format!("mesh operations watch {}", cluster.operation))?)
}

/// Waits for the failover `operation`, carries its hand-over if that is stuck, and prints cluster `id`.
pub(super) async fn finish(app: &mut App<'_>, id: &str, operation: &str, args: &FailoverArgs) -> Result<(), Failure> {
    // The operation starts in one cluster and ends in another.
    let client = app.client()?.in_any_cluster();
    let mut note = None;
    let carrying = async {
        loop {
            tokio::time::sleep(CARRY_INTERVAL).await;
            match hand_over::carry(&client, &args.mutation, |running| running.operation == operation).await {
                Ok(Some(failover)) => {
                    note = Some(hand_over::delivered(&failover));
                    std::future::pending::<()>().await;
                }
                Ok(None) => {}
                Err(error) => note = Some(format!("cannot deliver the hand-over: {}", error.detail())),
            }
        }
    };
    let limit = args.wait.timeout;
    let ended = tokio::select! {
        ended = follow(app, &client, operation, limit) => ended,
        _ = tokio::time::timeout(limit, carrying) => Err(wait::timed_out(operation, limit, None)),
    };
    if let Some(note) = note {
        app.remark(&note);
    }
    wait::goal(&ended?)?;
    let answer = client.get_cluster(GetClusterRequest { id: id.to_owned() }).await?;
    show_role(app, &answer, client.active_cluster().filter(|active| active != id))
}

/// Follows the operation, also if no cluster serves the first read of it.
async fn follow(app: &mut App<'_>, client: &Client, id: &str, limit: Duration) -> Result<Operation, Failure> {
    loop {
        match wait::until_ended(app, client, id, limit, |_, _| Ok(())).await {
            Err(Failure::Problem(error)) if error.retryable() => tokio::time::sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}

fn show_role(app: &mut App<'_>, answer: &Answer<Cluster>, successor: Option<String>) -> Result<(), Failure> {
    let cluster = &answer.message;
    let (name, role) = (cluster.name(), word(cluster.state().as_str_name()));
    let position = position(answer.meta.revision, answer.meta.epoch);
    let successor = successor.map_or_else(String::new, |id| format!("; {} is active", clean(&id)));
    listing::response(app, cluster, &name, |_| {
        format!("{} is {role}{position}{successor}\n", clean(&name))
    })
}

fn position(revision: Option<u64>, epoch: Option<u64>) -> String {
    let known = revision.zip(epoch);
    known.map_or_else(String::new, |(revision, epoch)| {
        format!(" at revision {revision}, epoch {epoch}")
    })
}

fn show_dry_run(
    app: &mut App<'_>,
    kind: Kind,
    answer: &Answer<Cluster>,
    active: Option<String>,
    args: &MutationArgs,
) -> Result<(), Failure> {
    let preview = answer.meta.preview.clone().unwrap_or_default();
    let id = clean(&answer.message.id);
    let role = if kind == Kind::Demote { "passive" } else { "active" };
    let position = position(answer.meta.revision, preview.epoch);
    app.line(&format!("Nothing was changed. {id} would become {role}{position}."))?;
    app.text(&findings(&preview, app.look()))?;
    if let Some(active) = active.filter(|active| preview.loss.is_some() && *active != id) {
        app.text(&format!("If {} is back soon, waiting loses nothing. ", clean(&active)))?;
    }
    let command = app.with_connection_flags(&command(kind, &id, preview.loss.is_some(), args));
    Ok(app.line(&format!("To continue:\n  {command}"))?)
}

/// Returns the command that carries out a dry run.
fn command(kind: Kind, id: &str, may_lose: bool, args: &MutationArgs) -> String {
    let (verb, flags) = match kind {
        Kind::Promote => ("promote", "--wait"),
        Kind::Demote => ("demote", "--wait"),
        Kind::Failback => ("failback", "--wait"),
        Kind::Emergency { is_manual: true } => ("promote", "--emergency --fencing manual --allow-data-loss"),
        Kind::Emergency { is_manual: false } if may_lose => ("promote", "--emergency --allow-data-loss"),
        Kind::Emergency { is_manual: false } => ("promote", "--emergency"),
    };
    let reason = shell_word(if args.reason.is_empty() { "…" } else { &args.reason });
    let mut command = format!("mesh clusters {verb} {id} {flags} --confirm {id} --reason {reason}");
    if !args.ticket.is_empty() {
        command.push_str(&format!(" --ticket {}", shell_word(&args.ticket)));
    }
    command
}
