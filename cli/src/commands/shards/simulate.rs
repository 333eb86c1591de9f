//! `mesh shards simulate`

use std::{collections::BTreeSet, time::Duration};

use proto::v1::{SimulateShardsRequest, namespace::Strategy, simulate_shards_request::Node};

use crate::{
    app::App,
    commands::namespaces,
    failure::Failure,
    listing,
    output::{Format, json, moves},
    peers, values,
};

/// The change to simulate. Without flags, it shows what balancing would move.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only shards of this namespace [default: all namespaces]
    #[arg(long, value_name = "ID", value_parser = values::id)]
    namespace: Option<String>,
    /// Add a peer, or change an existing one (repeatable). Empty parts stay unchanged; a new peer defaults to weight
    /// 100 and no region or zone
    #[arg(long = "node", value_name = "PEER[:WEIGHT[:REGION[:ZONE]]]", value_parser = node)]
    nodes: Vec<Node>,
    /// Remove a peer (repeatable)
    #[arg(long, value_name = "PEER", value_parser = values::id)]
    without: Vec<String>,
    /// Remove all peers of a zone, by their zone field and not by label (repeatable)
    #[arg(long, value_name = "ZONE")]
    without_zone: Vec<String>,
    /// Use this strategy: ring, rendezvous or locality
    #[arg(long, value_name = "NAME", value_parser = namespaces::strategy)]
    strategy: Option<Strategy>,
    /// Use this number of replicas, 0 to 6
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=6))]
    replicas: Option<u32>,
    /// Use this preferred region for owners; '' for none
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// Use this label selector for eligible peers; '' for all
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
    /// Maximum share of shards that may move beyond the unavoidable ones [default: each namespace's policy]
    #[arg(long, value_name = "SHARE", value_parser = values::share)]
    max_moved: Option<u32>,
    /// Duration of one move, for the time estimate [default: 2s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    move_time: Option<Duration>,
}

/// Parses `p9:200:eu-west:a`.
fn node(text: &str) -> Result<Node, String> {
    let mut parts = text.split(':');
    let id = values::id(parts.next().unwrap_or_default()).map_err(|why| format!("the peer: {why}"))?;
    let mut next = || parts.next().filter(|part| !part.is_empty());
    let weight = match next() {
        None => None,
        Some(weight) => match weight.parse() {
            Ok(weight @ 1..=10_000) => Some(weight),
            _ => return Err("a weight is 1 to 10000; to remove a peer, use --without".to_owned()),
        },
    };
    let (region, zone) = (next().map(str::to_owned), next().map(str::to_owned));
    if parts.next().is_some() {
        return Err("write PEER:WEIGHT:REGION:ZONE, such as p9:200:eu-west:a".to_owned());
    }
    Ok(Node {
        id,
        weight,
        region,
        zone,
    })
}

/// Rejects flags that name the same peer twice, which would be ambiguous.
fn reject_duplicates(args: &Args) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    let named = args.nodes.iter().map(|node| (&node.id, "--node"));
    let named = named.chain(args.without.iter().map(|peer| (peer, "--without")));
    for (peer, flag) in named {
        if !seen.insert(peer) {
            return Err(Failure::usage(
                format!("{flag}: peer `{peer}` is named twice"),
                "name each peer once, with --node or with --without",
            ));
        }
    }
    Ok(())
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    reject_duplicates(&args)?;
    let request = SimulateShardsRequest {
        namespace: args.namespace.unwrap_or_default(),
        nodes: args.nodes,
        without: args.without,
        without_zones: args.without_zone,
        strategy: args.strategy.unwrap_or_default().into(),
        replicas: args.replicas,
        region: args.region,
        selector: args.selector,
        moved_permille_max: args.max_moved,
        move_time: args.move_time.map(values::proto_duration),
    };
    let (client, nodes) = (app.client()?, request.nodes.clone());
    let response = client.simulate_shards(request).await?.message;
    let display = app.display_options();
    match app.format() {
        Format::Json => app.print(&json::pretty(&response)?)?,
        Format::Yaml => app.print(&json::yaml(&response)?)?,
        Format::Jsonl | Format::Name => listing::write(app, &response.changes)?,
        Format::Table | Format::Wide => {
            let weights = peers::summary(&client).await.weights.with_overrides(&nodes);
            app.print(&moves::render_simulation(&response, &weights, display))?;
        }
    }
    let truncation_note = response
        .truncated
        .then_some("the list of changes is truncated, but the totals count all of them");
    let Some(failed) = response.guardrails.iter().find(|guardrail| !guardrail.passed) else {
        if let Some(truncation_note) = truncation_note {
            app.print_note(truncation_note)?;
        }
        return Ok(());
    };
    let figures = crate::output::checks::Figures {
        code: &failed.rule,
        rule: &failed.rule,
        passed: false,
        measured: &failed.measured,
        limit: &failed.limit,
    };
    let mut detail = format!("it would be refused: {}", figures.describe());
    // With -o json, standard error must stay one problem document.
    detail.extend(truncation_note.map(|truncation_note| format!("; {truncation_note}")));
    let code = failed.rule.as_str();
    let hint = match code {
        "moves_too_many" => "change less at once, or allow more: --max-moved, `mesh namespaces policy`",
        "no_eligible_peer" => {
            "register or uncordon peers that the namespace selects: `mesh namespaces get`, `mesh peers list`"
        }
        "active_peers_low" => "remove fewer peers at once; `mesh config get policy.peers_active_min` shows the rule",
        _ => "",
    };
    Err(api_client::Error::local(code, tonic::Code::FailedPrecondition, detail, hint).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_flag_parses_with_optional_parts() {
        let text = |text: &str| Some(text.to_owned());
        let read = |text| node(text).map(|node| (node.id, node.weight, node.region, node.zone));
        assert_eq!(read("p9"), Ok(("p9".into(), None, None, None)));
        assert_eq!(read("p9:5"), Ok(("p9".into(), Some(5), None, None)));
        assert_eq!(read("p9::eu"), Ok(("p9".into(), None, text("eu"), None)));
        assert_eq!(read("p9:1:eu:a"), Ok(("p9".into(), Some(1), text("eu"), text("a"))));
        assert_eq!(read("p9:::a"), Ok(("p9".into(), None, None, text("a"))));
        for bad in ["", ":5", "p9:0", "p9:10001", "p9:x", "p9:1:eu:a:b", "P9"] {
            assert!(node(bad).is_err(), "{bad}");
        }
    }
}
