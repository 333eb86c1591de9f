//! `mesh keys list`

use futures::{StreamExt as _, stream};
use proto::v1::{KeyList, ListKeyAgentsRequest, key_list::Gap};

use super::ServiceArgs;
use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{Format, format_count, json},
};

/// Maximum number of agents that are asked at once.
const AGENTS_AT_ONCE: usize = 32;

pub async fn run(app: &mut App<'_>, args: &ServiceArgs) -> Result<(), Failure> {
    let (client, caller) = (app.client()?, args.caller()?);
    let namespace = args.namespace(&client).await?;
    let agents = client.list_key_agents(ListKeyAgentsRequest { namespace }).await?;
    let agents = agents.message.agents;

    let (caller, limit) = (&caller, client.timeout());
    let calls = Vec::from_iter(
        agents
            .iter()
            .map(|agent| async move { (agent, caller.list(agent, limit).await) }),
    );
    let responses: Vec<_> = stream::iter(calls).buffer_unordered(AGENTS_AT_ONCE).collect().await;

    let mut all = KeyList::default();
    let mut missing = 0;
    for (agent, response) in responses {
        let list = response.unwrap_or_else(|error| {
            missing += 1;
            let (peer, reason) = (String::new(), error.to_string());
            KeyList {
                items: Vec::new(),
                gaps: vec![Gap { peer, reason }],
            }
        });
        add(&mut all, list, &agent.peer);
    }
    all.items
        .sort_by(|a, b| (&a.key, &a.key_hash, &a.peer).cmp(&(&b.key, &b.key_hash, &b.peer)));
    all.gaps.sort_by(|a, b| a.peer.cmp(&b.peer));

    show(app, &all)?;
    if agents.is_empty() {
        app.print_note(&format!("no agent of {} runs with --per-key", args.service))?;
    }
    if missing == 0 {
        return Ok(());
    }
    let of_all = format_count(agents.len() as u64, "agent");
    let detail = format!("cannot list the keys of {missing} of {of_all}");
    Err(Failure::new("unavailable", detail, args.connection_hint()))
}

/// Adds one agent's list, in which only the mesh's name for that agent counts.
fn add(all: &mut KeyList, mut list: KeyList, peer: &str) {
    for key in &mut list.items {
        peer.clone_into(&mut key.peer);
        if let Some(failure) = &mut key.failure {
            peer.clone_into(&mut failure.peer);
        }
    }
    for gap in &mut list.gaps {
        peer.clone_into(&mut gap.peer);
    }

    all.items.append(&mut list.items);
    all.gaps.append(&mut list.gaps);
}

fn show(app: &mut App<'_>, all: &KeyList) -> Result<(), Failure> {
    match app.format() {
        Format::Json => app.print(&json::pretty(all)?)?,
        Format::Yaml => app.print(&json::yaml(all)?)?,
        Format::Table | Format::Wide | Format::Jsonl | Format::Name => listing::write(app, &all.items)?,
    }
    for gap in &all.gaps {
        app.print_note(&format!("keys of {} are missing: {}", gap.peer, gap.reason))?;
    }
    Ok(())
}
