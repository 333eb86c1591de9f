//! `mesh shards move`

use std::time::Duration;

use api_client::{
    Client,
    watch::{Event, WatchShards},
};
use proto::v1::{
    MoveShardRequest, Shard, WatchMessage, WatchShardsRequest,
    audit_record::{self, record::Record},
    shard,
    watch_message::Message,
};
use tokio::time::Instant;

use super::selection::{self, Id};
use crate::{
    app::App,
    failure::Failure,
    listing,
    mutation::{self, MutationArgs, ResultVerb},
    output::{Format, enum_label, shards},
    staged, values,
    wait::WaitArgs,
};

/// Arguments of `mesh shards move`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The shard, such as orders/12
    #[arg(value_name = "NAMESPACE/NUMBER", value_parser = selection::parse_shard_id)]
    shard: Id,
    /// The new owner
    #[arg(long, value_name = "PEER", value_parser = values::id)]
    to: String,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, mut args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let mut request = MoveShardRequest {
        namespace: args.shard.namespace.clone(),
        shard: args.shard.shard,
        to: args.to.clone(),
        ..MoveShardRequest::default()
    };
    args.mutation.copy_into(&mut request);
    if !args.wait.wait || args.mutation.dry_run {
        let read_current = || client.get_shard(args.shard.get_request());
        let call = || client.move_shard(request.clone());
        if args.mutation.dry_run {
            let done = format!("moved to {}", args.to);
            return mutation::run(app, &args.mutation, ResultVerb::Changed(&done), read_current, call)
                .await
                .map(drop);
        }
        let response = call().await?;
        let moving = response.message.moving.is_some();
        // The move completes at once if the peers do not take part in hand-offs.
        let done = if moving { "moving to" } else { "moved to" };
        mutation::show(app, &response, ResultVerb::Changed(&format!("{done} {}", args.to)))?;
        if moving {
            app.eprint_if_terminal(&format!("follow it with `mesh shards watch {} --snapshot`", args.shard));
        }
        return Ok(());
    }
    let begun = match client.move_shard(request).await {
        Ok(response) => response.message,
        Err(error) => {
            staged::until_approved(app, &client, &mut args.wait, error).await?;
            client.get_shard(args.shard.get_request()).await?.message
        }
    };
    let ended = match &begun.moving {
        None => begun,
        Some(moving) => wait_for_move(app, &client, &args.shard, moving.begun, args.wait.timeout).await?,
    };
    if ended.owner != args.to {
        return Err(Failure::new(
            "operation_failed",
            format!(
                "the move of shard {} to {} was cancelled: its owner is {}",
                args.shard, args.to, ended.owner
            ),
            format!("`mesh shards history {}` shows by whom, and why", args.shard),
        ));
    }
    match app.format() {
        Format::Table => {
            let line = format!(
                "shard/{} owned by {} (token {}, revision {})",
                args.shard,
                ended.owner,
                shards::token(ended.token.as_ref()),
                ended.changed_revision
            );
            Ok(app.print_line(&line)?)
        }
        _ => listing::show_record(app, &ended),
    }
}

/// Follows the move that started at revision `begun` until it switches or is cancelled. Returns the resulting shard.
async fn wait_for_move(
    app: &mut App<'_>,
    client: &Client,
    id: &Id,
    begun: u64,
    limit: Duration,
) -> Result<Shard, Failure> {
    app.set_interrupt_message(
        "detached; the move continues",
        format!("`mesh shards get {id}` shows its progress"),
    );
    let mut watch = client.watch::<WatchShards>(WatchShardsRequest {
        snapshot: true,
        namespace: id.namespace.clone(),
        shard: Some(id.shard),
        accepts_ranges: true,
        ..WatchShardsRequest::default()
    });
    let deadline = Instant::now() + limit;
    let mut waits_for = String::new();
    loop {
        let event = match tokio::time::timeout_at(deadline, watch.next()).await {
            Ok(event) => event?,
            Err(_) => return Err(timed_out(id, limit, &waits_for)),
        };
        let Event::Message { message, .. } = event else {
            continue;
        };
        let Some(shard) = shard_of(message) else { continue };
        match &shard.moving {
            Some(moving) if moving.begun == begun => {
                let (step, peer) = match moving.step() {
                    shard::r#move::Step::Stopping => ("stopping", &shard.owner),
                    other => (other.as_str_name(), &moving.to),
                };
                let progress = format!("{}, waiting for {peer}", enum_label(step));
                if progress != waits_for {
                    app.eprint_unless_json(&format!("shard {id}: {progress}"));
                }
                waits_for = progress;
            }
            Some(_) | None => return Ok(shard),
        }
    }
}

/// Returns the latest state of the shard in a watch message.
fn shard_of(message: WatchMessage) -> Option<Shard> {
    let records: Vec<audit_record::Record> = match message.message? {
        Message::Snapshot(snapshot) => snapshot.items,
        Message::Unit(unit) => unit.changes.into_iter().filter_map(|change| change.after).collect(),
        Message::Begun(_) | Message::Progress(_) => Vec::new(),
    };
    records.into_iter().rev().find_map(|record| match record.record? {
        Record::Shard(shard) => Some(shard),
        Record::Peer(_)
        | Record::Operation(_)
        | Record::Cluster(_)
        | Record::Config(_)
        | Record::Approval(_)
        | Record::Namespace(_)
        | Record::RebalancePlan(_)
        | Record::Rebalancer(_)
        | Record::Topology(_) => None,
    })
}

fn timed_out(id: &Id, limit: Duration, waits_for: &str) -> Failure {
    let waited = api_client::duration::format(limit);
    Failure::new(
        "deadline_exceeded",
        format!("shard {id} is still moving after {waited}: {waits_for}"),
        format!(
            "the move continues; `mesh shards get {id}` shows its progress, `mesh shards cancel-move {id}` cancels it"
        ),
    )
}
