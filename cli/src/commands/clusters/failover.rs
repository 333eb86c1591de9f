//! The flow that promote, demote and failback share: dry run, start, and waiting for the result.

use std::time::Duration;

use api_client::{Answer, CallOptions, Client, Method, Mutation, context::Origin};
use proto::v1::{Cluster, GetClusterRequest, GetReplicationRequest, Operation, Preview, preview::check::Verdict};

use crate::{
    app::App,
    commands::replication::advice,
    failure::Failure,
    hand_over, listing,
    mutation::{self, MutationArgs, ResultVerb},
    output::{Show as _, enum_label, replication::failover::render_checks, sanitize, shell_quote},
    staged,
    wait::{self, WaitArgs},
};

/// The default time limit of the request, which may wait for contact or for a lease to end.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between attempts to relay the hand-over of a failover that may be stuck.
const RELAY_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between checks for an outage while a planned failover's request has no response.
const OUTAGE_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Flags of every failover.
#[derive(Debug, Clone, clap::Args)]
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
pub(super) enum FailoverKind {
    Promote,
    Demote,
    Failback,
    Emergency { is_manual: bool },
}

/// Sends the request and prints the result.
pub(super) async fn run<M>(
    app: &mut App<'_>,
    kind: FailoverKind,
    mut request: M::Request,
    args: &FailoverArgs,
) -> Result<(), Failure>
where
    M: Method<Request: Mutation, Response = Cluster>,
{
    let client = app.client()?;
    args.mutation.copy_into(&mut request);
    let options = CallOptions {
        timeout: (*app.context()?.timeout_origin() == Origin::Default).then_some(REQUEST_TIMEOUT),
        ..CallOptions::default()
    };
    let is_emergency = matches!(kind, FailoverKind::Emergency { .. });
    let result = tokio::select! {
        biased;
        result = client.call::<M>(request, options) => result,
        outage = wait_for_outage(app, &client), if !is_emergency => return Err(outage),
    };
    let response = match result {
        Err(error) if error.approval().is_some() => return wait_for_approval(app, error, args).await,
        Err(mut error) if app.format().is_table() && client.active_cluster().is_some() => {
            if let Some(preview) = error.take_preview() {
                app.print(&format!(
                    "Nothing was changed.\n{}",
                    render_checks(&preview, app.display_options())
                ))?;
            }
            return Err(error.into());
        }
        result => result?,
    };
    let cluster = &response.message;
    let is_failover = response
        .meta
        .preview
        .as_ref()
        .is_some_and(|preview| preview.epoch.is_some());
    if args.mutation.dry_run && is_failover && app.format().is_table() {
        return show_dry_run(app, &client, kind, &response, &args.mutation).await;
    }
    if !args.mutation.dry_run && is_emergency {
        show_role(app, &response, None)?;
        return Ok(app.suggest_next("mesh replication status")?);
    }
    if args.mutation.dry_run || cluster.operation.is_empty() {
        let effect = ResultVerb::Changed(if kind == FailoverKind::Demote {
            "demoted"
        } else {
            "promoted"
        });
        let read_current = || client.get_cluster(GetClusterRequest { id: cluster.id.clone() });
        let sent = || std::future::ready(Ok(response.clone()));
        return mutation::run(app, &args.mutation, effect, read_current, sent)
            .await
            .map(drop);
    }
    if args.wait.wait {
        return wait_and_show(app, &cluster.id, &cluster.operation, args).await;
    }
    let step = if kind == FailoverKind::Demote {
        "handing over"
    } else {
        "taking over"
    };
    let line = format!("{} is {step} (operation {})", cluster.name(), cluster.operation);
    listing::show_response(app, cluster, &cluster.name(), |_| format!("{}\n", sanitize(&line)))?;
    Ok(app.suggest_next(&format!("mesh operations watch {}", cluster.operation))?)
}

/// With `--wait`, waits for the approval that `error` reports, and then for the failover.
async fn wait_for_approval(app: &mut App<'_>, error: api_client::Error, args: &FailoverArgs) -> Result<(), Failure> {
    let (client, mut args) = (app.client()?.in_any_cluster(), args.clone());
    let id = error
        .approval()
        .and_then(|approval| approval.target.strip_prefix("cluster/"))
        .unwrap_or_default()
        .to_owned();
    match staged::until_approved(app, &client, &mut args.wait, error)
        .await?
        .as_str()
    {
        "" => show_role(app, &client.get_cluster(GetClusterRequest { id }).await?, None),
        operation => wait_and_show(app, &id, operation, &args).await,
    }
}

/// Returns the failure of a planned failover, once a cluster and this machine both find that no cluster serves.
async fn wait_for_outage(app: &App<'_>, client: &Client) -> Failure {
    loop {
        tokio::time::sleep(OUTAGE_INTERVAL).await;
        if let Ok(Answer {
            message: mut status, ..
        }) = client.get_replication(GetReplicationRequest {}).await
            && advice::verify(client, &mut status).await
        {
            let detail = format!("cannot run a planned failover: {}", status.outage());
            let next = format!("{} Next: {}", status.advice(), app.with_connection_flags(&status.next));
            return Failure::new("unavailable", detail, next.trim_start());
        }
    }
}

/// Waits for the failover `operation`, relays its hand-over if that is stuck, and prints cluster `id`.
pub(super) async fn wait_and_show(
    app: &mut App<'_>,
    id: &str,
    operation: &str,
    args: &FailoverArgs,
) -> Result<(), Failure> {
    // The operation starts in one cluster and ends in another.
    let client = app.client()?.in_any_cluster();
    let mut note = None;
    let relaying = async {
        loop {
            tokio::time::sleep(RELAY_INTERVAL).await;
            match hand_over::relay(&client, &args.mutation, |running| running.operation == operation).await {
                Ok(Some(failover)) => {
                    note = Some(hand_over::delivery_note(&failover));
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
        _ = tokio::time::timeout(limit, relaying) => Err(wait::timed_out(operation, limit, None)),
    };
    if let Some(note) = note {
        app.eprint_unless_json(&note);
    }
    wait::require_success(&ended?)?;
    let response = client.get_cluster(GetClusterRequest { id: id.to_owned() }).await?;
    show_role(app, &response, client.active_cluster().filter(|active| active != id))
}

/// Waits for the operation to end. Retries even the first read, because no cluster may be serving yet.
async fn follow(app: &mut App<'_>, client: &Client, id: &str, limit: Duration) -> Result<Operation, Failure> {
    loop {
        match wait::until_ended(app, client, id, limit, |_, _| Ok(())).await {
            Err(Failure::Problem(error)) if error.retryable() => tokio::time::sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}

fn show_role(app: &mut App<'_>, response: &Answer<Cluster>, successor: Option<String>) -> Result<(), Failure> {
    let cluster = &response.message;
    let (name, role) = (cluster.name(), enum_label(cluster.state().as_str_name()));
    let position = format_position(response.meta.revision, response.meta.epoch);
    let successor = successor.map_or_else(String::new, |id| format!("; {} is active", sanitize(&id)));
    listing::show_response(app, cluster, &name, |_| {
        format!("{} is {role}{position}{successor}\n", sanitize(&name))
    })
}

fn format_position(revision: Option<u64>, epoch: Option<u64>) -> String {
    let known = revision.zip(epoch);
    known.map_or_else(String::new, |(revision, epoch)| {
        format!(" at revision {revision}, epoch {epoch}")
    })
}

async fn show_dry_run(
    app: &mut App<'_>,
    client: &Client,
    kind: FailoverKind,
    response: &Answer<Cluster>,
    args: &MutationArgs,
) -> Result<(), Failure> {
    let preview = response.meta.preview.clone().unwrap_or_default();
    let id = sanitize(&response.message.id);
    let role = if kind == FailoverKind::Demote {
        "passive"
    } else {
        "active"
    };
    let position = format_position(response.meta.revision, preview.epoch);
    app.print_line(&format!("Nothing was changed. {id} would become {role}{position}."))?;
    app.print(&render_checks(&preview, app.display_options()))?;
    let is_unfenced = matches!(kind, FailoverKind::Emergency { .. }) && !is_fenced(&preview);
    if is_unfenced && let Some(serving) = advice::find_serving(client).await {
        return Ok(app.print_line(&format!(
            "Do not continue: {} responds to this machine and is active.\nBoth regions would take writes. Repair the link instead.",
            sanitize(&serving)
        ))?);
    }
    if let Some(active) = client
        .active_cluster()
        .filter(|active| preview.loss.is_some() && *active != id)
    {
        app.print(&format!(
            "If {} is back soon, waiting loses nothing.\n",
            sanitize(&active)
        ))?;
    }
    let command = app.with_connection_flags(&apply_command(kind, &id, preview.loss.is_some(), args));
    let condition = match is_unfenced {
        true => "Only if you have stopped every other region that may be active",
        false => "To continue",
    };
    Ok(app.print_line(&format!("{condition}:\n  {command}"))?)
}

/// Returns true if the voters guarantee that the old active cluster acknowledges no write after the promotion.
fn is_fenced(preview: &Preview) -> bool {
    let mut checks = preview.checks.iter();
    checks.any(|check| check.code == "active_still_alive" && check.verdict() == Verdict::Passed)
}

/// Returns the command that applies the failover for real.
fn apply_command(kind: FailoverKind, id: &str, may_lose: bool, args: &MutationArgs) -> String {
    let (verb, flags) = match kind {
        FailoverKind::Promote => ("promote", "--wait"),
        FailoverKind::Demote => ("demote", "--wait"),
        FailoverKind::Failback => ("failback", "--wait"),
        FailoverKind::Emergency { is_manual: true } => ("promote", "--emergency --fencing manual --allow-data-loss"),
        FailoverKind::Emergency { is_manual: false } if may_lose => ("promote", "--emergency --allow-data-loss"),
        FailoverKind::Emergency { is_manual: false } => ("promote", "--emergency"),
    };
    let mut command = format!("mesh clusters {verb} {id} {flags} --confirm {id}");
    for (flag, value) in [("--reason", &args.reason), ("--ticket", &args.ticket)] {
        if !value.is_empty() {
            command.push_str(&format!(" {flag} {}", shell_quote(value)));
        }
    }
    command
}
