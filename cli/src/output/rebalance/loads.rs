//! Tables of each peer's load beside its fair share.

use std::{cmp::Reverse, collections::BTreeMap};

use proto::v1::PeerLoad;

use super::truncate_rows;
use crate::output::{
    DisplayOptions, format_count,
    table::{self, Text},
};

/// Returns a table of the peers' present load.
pub fn render_current(peers: &[PeerLoad], display: DisplayOptions) -> String {
    rows(peers.iter().map(|peer| (peer, peer)).collect(), display)
}

/// Returns a table of the peers' load before a plan and as predicted after it.
pub fn render_predicted(before: &[PeerLoad], after: &[PeerLoad], display: DisplayOptions) -> String {
    let (Some(range_before), Some(range_after)) = (range(before), range(after)) else {
        return String::new();
    };
    let peers = format_count(before.len() as u64, "peer");
    let title = match before == after {
        true => format!("{peers} at {range_before} of their fair share"),
        false => format!("{peers} at {range_before} of their fair share before, {range_after} after all moves"),
    };
    let after: BTreeMap<&str, &PeerLoad> = after.iter().map(|peer| (peer.peer.as_str(), peer)).collect();
    let pairs = before
        .iter()
        .map(|peer| (peer, after.get(peer.peer.as_str()).copied().unwrap_or(peer)));
    format!("{title}:\n{}", rows(pairs.collect(), display))
}

/// Returns the load in percent of the share; none for a peer without a share, such as a drained one.
fn percent(peer: &PeerLoad) -> Option<u32> {
    // A share below half a unit is rounded to 0.
    (peer.share > 0 || peer.percent > 0).then_some(peer.percent)
}

/// Returns the lowest and the highest percentage: `80% to 200%`.
fn range<'a>(peers: impl IntoIterator<Item = &'a PeerLoad>) -> Option<String> {
    let percents: Vec<u32> = peers.into_iter().filter_map(percent).collect();
    Some(match (percents.iter().min()?, percents.iter().max()?) {
        (lowest, highest) if lowest == highest => format!("{lowest}%"),
        (lowest, highest) => format!("{lowest}% to {highest}%"),
    })
}

/// Lists the peers that are farthest from their share, fullest first.
fn rows(mut pairs: Vec<(&PeerLoad, &PeerLoad)>, display: DisplayOptions) -> String {
    if pairs.is_empty() {
        return String::new();
    }
    let distance = |peer| percent(peer).map(|percent| percent.abs_diff(100));
    pairs.sort_by_key(|&(before, after)| Reverse(distance(before).max(distance(after))));
    let hidden = truncate_rows(&mut pairs, display);
    pairs.sort_by_key(|&(before, _)| (Reverse(before.percent), &before.peer));
    let header = ["peer", "of share", "load", "share", "unit", "shards"];
    let mut text = table::rows(&header, pairs.into_iter().map(row), display);
    if !hidden.is_empty() {
        let range = range(hidden.iter().flat_map(|&(before, after)| [before, after]));
        let range = range.map_or_else(String::new, |range| format!(" at {range}"));
        text.push_str(&format!("and {} more{range}: -o wide shows all\n", hidden.len()));
    }
    text
}

fn row((before, after): (&PeerLoad, &PeerLoad)) -> Vec<Text> {
    let change = |figure: fn(&PeerLoad) -> String| match (figure(before), figure(after)) {
        (before, after) if before == after => Text::new(&before),
        (before, after) => Text::from(format!("{before} -> {after}")),
    };
    vec![
        Text::new(&before.peer),
        change(|peer| percent(peer).map_or_else(|| "-".to_owned(), |percent| format!("{percent}%"))),
        change(|peer| peer.load.to_string()),
        before.share.into(),
        Text::new(&before.unit),
        change(|peer| peer.shards.to_string()),
    ]
}
