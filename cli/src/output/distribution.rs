//! The distribution of shards over peers, with one row and bar per peer.

use std::collections::{BTreeMap, BTreeSet};

use proto::v1::{ShardLoad, shard};

use super::{
    DisplayOptions, format_count, style,
    table::{self, Text},
};
use crate::weights::Weights;

/// Width of the longest bar, in columns.
const BAR_WIDTH: u64 = 32;
/// With more peers than this, only those with the most and the fewest shards are shown.
const PEERS_MAX: usize = 40;

/// The weights of all peers, and the set of silent peers.
#[derive(Debug, Default)]
pub struct PeerSummary {
    /// The peers' weights. They are equal if unknown.
    pub weights: Weights,
    /// The ids of the silent peers, or `None` if unknown.
    pub silent: Option<BTreeSet<String>>,
}
/// Number of peers shown at each end.
const PEERS_PER_END: usize = 15;

/// One peer's shard counts.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Row {
    peer: String,
    owned: u64,
    replicas: u64,
    /// The peer's relative weight.
    weight: u64,
    /// Owned shards and replicas before the change, if the table shows a change.
    before: Option<(u64, u64)>,
}

/// Shard counts by owner and replica holder.
#[derive(Debug, Default)]
pub struct ShardCounts {
    peers: BTreeMap<String, (u64, u64)>,
    statuses: BTreeMap<i32, u64>,
    shards: u64,
    unowned: u64,
}

impl ShardCounts {
    /// Counts one shard.
    pub fn add(&mut self, shard: &proto::v1::Shard) {
        self.shards += 1;
        *self.statuses.entry(shard.status).or_default() += 1;
        match shard.owner.as_str() {
            "" => self.unowned += 1,
            owner => self.peer(owner).0 += 1,
        }
        for replica in &shard.replicas {
            self.peer(replica).1 += 1;
        }
    }

    fn owned_by(&self, peers: &BTreeSet<String>) -> u64 {
        let owners = self.peers.iter().filter(|(peer, _)| peers.contains(*peer));
        owners.map(|(_, (owned, _))| owned).sum()
    }

    fn peer(&mut self, peer: &str) -> &mut (u64, u64) {
        // The peer is nearly always present, so check before copying its name.
        if !self.peers.contains_key(peer) {
            self.peers.insert(peer.to_owned(), (0, 0));
        }
        self.peers.entry(peer.to_owned()).or_default()
    }

    /// Returns a summary line, then one row per peer, compared with its weighted share.
    pub fn render(&self, known: &PeerSummary, display: DisplayOptions) -> String {
        let mut parts = Vec::new();
        for (status, number) in &self.statuses {
            let status = shard::Status::try_from(*status).unwrap_or_default();
            parts.push(format!("{number} {}", super::enum_label(status.as_str_name())));
        }
        let parts = match parts.is_empty() {
            true => String::new(),
            false => format!(": {}", parts.join(", ")),
        };
        let rows = self.peers.iter().map(|(peer, (owned, replicas))| Row {
            peer: peer.clone(),
            owned: *owned,
            replicas: *replicas,
            weight: known.weights.get(peer),
            before: None,
        });
        let silent_shards = match self.unowned == self.shards {
            true => Some(0),
            false => known.silent.as_ref().map(|silent| self.owned_by(silent)),
        };
        let all = format!(
            "{}{parts}; {}{}\n",
            format_count(self.shards, "shard"),
            match self.unowned {
                0 => "all have an owner".to_owned(),
                1 => "1 has no owner".to_owned(),
                more => format!("{more} have no owner"),
            },
            describe_silent_owners(silent_shards).map_or_else(String::new, |text| format!("; {text}")),
        );
        all + &render(rows.collect(), display)
    }
}

/// Describes the number of shards that silent peers own; `None` as input means unknown. Returns `None` for zero.
pub fn describe_silent_owners(shards: Option<u64>) -> Option<String> {
    match shards {
        Some(0) => None,
        Some(1) => Some("1 owned by a silent peer: see `mesh presence list`".to_owned()),
        Some(more) => Some(format!("{more} owned by silent peers: see `mesh presence list`")),
        None => Some("the number owned by silent peers is unknown: see `mesh presence list`".to_owned()),
    }
}

/// Renders each peer's current shards, compared with its weighted share.
pub fn render_current(loads: &[ShardLoad], weights: &Weights, display: DisplayOptions) -> String {
    let rows = loads.iter().map(|load| Row {
        peer: load.peer.clone(),
        owned: load.owned_after.into(),
        replicas: load.replicas_after.into(),
        weight: weights.get(&load.peer),
        before: None,
    });
    render(rows.collect(), display)
}

/// Renders each peer's shards before and after a change, compared with its weighted share.
pub fn render_change(loads: &[ShardLoad], weights: &Weights, display: DisplayOptions) -> String {
    let rows = loads.iter().map(|load| Row {
        peer: load.peer.clone(),
        owned: load.owned_after.into(),
        replicas: load.replicas_after.into(),
        weight: weights.get(&load.peer),
        before: Some((load.owned_before.into(), load.replicas_before.into())),
    });
    render(rows.collect(), display)
}

/// Totals that each row is compared with.
#[derive(Clone, Copy)]
struct Scale {
    /// Number of owned shards.
    total: u64,
    /// Number of peers that own a shard.
    owners: u64,
    /// Total weight of those peers.
    weight: u64,
    /// True if the weights differ, so that a peer's fair share is not the mean.
    is_weighted: bool,
    /// The highest number of shards that one peer owns.
    max_owned: u64,
}

impl Scale {
    /// Divides `part` by `whole` and rounds. Returns 0 if `whole` is 0.
    fn div_round(part: u64, whole: u64) -> u64 {
        (part + whole / 2).checked_div(whole).unwrap_or_default()
    }

    /// The mean, in tenths.
    fn mean(self) -> u64 {
        Self::div_round(self.total * 10, self.owners)
    }

    /// Returns the peer's shards as a percentage of its fair share.
    fn percent(self, row: &Row) -> Text {
        match self.total * row.weight {
            0 => Text::new(""),
            due => Text::from(format!("{} %", Self::div_round(row.owned * 100 * self.weight, due))),
        }
    }

    /// Draws `########|##` for a peer above its fair share, and `####....|` for one below. With equal weights, `|`
    /// marks the mean.
    fn bar(self, row: &Row) -> Text {
        let filled = Self::div_round(row.owned * BAR_WIDTH, self.max_owned);
        // Cap the marker at the longest bar, for a peer far below its fair share.
        let mark = Self::div_round(self.total * row.weight * BAR_WIDTH, self.max_owned * self.weight).min(BAR_WIDTH);
        let mut bar = String::new();
        for column in 0..filled.max(mark) {
            if column == mark {
                bar.push('|');
            }
            bar.push(if column < filled { '#' } else { '.' });
        }
        if mark >= filled && mark > 0 {
            bar.push('|');
        }
        Text::new(&bar)
    }
}

fn render(mut rows: Vec<Row>, display: DisplayOptions) -> String {
    let owning = || rows.iter().map(|row| row.owned).filter(|owned| *owned > 0);
    let scale = Scale {
        total: owning().sum(),
        owners: owning().count() as u64,
        weight: rows.iter().filter(|row| row.owned > 0).map(|row| row.weight).sum(),
        is_weighted: rows
            .iter()
            .any(|row| rows.first().is_some_and(|first| first.weight != row.weight)),
        max_owned: owning().max().unwrap_or_default(),
    };
    let mut text = String::new();
    if let Some(min) = owning().min() {
        let peers = format_count(scale.owners, "peer");
        let (max, mean) = (scale.max_owned, scale.mean());
        let own = match (scale.owners, min == max) {
            (1, _) => format!("1 peer owns {max}"),
            (_, true) => format!("{peers} own {max} each"),
            (_, false) => format!(
                "{peers} own {min} to {max} each, {}.{} on average",
                mean / 10,
                mean % 10
            ),
        };
        text = match rows.iter().filter(|row| row.owned == 0).count() {
            0 => format!("{own}\n"),
            1 => format!("{own}; 1 owns none\n"),
            none => format!("{own}; {none} own none\n"),
        };
    } else if rows.iter().all(|row| row.before.is_none()) {
        return text;
    }
    let between = match !display.wide && rows.len() > PEERS_MAX {
        true => rows.len() - 2 * PEERS_PER_END,
        false => 0,
    };
    if between > 0 {
        rows.sort_by(|a, b| b.owned.cmp(&a.owned).then_with(|| a.peer.cmp(&b.peer)));
        rows.drain(PEERS_PER_END..PEERS_PER_END + between);
    }
    text.push_str(&table_of(&rows, scale, display));
    if between > 0 {
        text.push_str(&format!(
            "showing the peers with the most and the fewest shards; {between} between them: -o wide shows all\n"
        ));
    }
    text
}

fn table_of(rows: &[Row], scale: Scale, display: DisplayOptions) -> String {
    let changes = rows.iter().any(|row| row.before.is_some());
    let copies = rows
        .iter()
        .any(|row| row.replicas > 0 || row.before.is_some_and(|(_, copies)| copies > 0));
    let mut header = vec!["peer"];
    match changes {
        true => header.extend(["before", "after", "change"]),
        false => header.push("owned"),
    }
    match (copies, changes) {
        (true, true) => header.extend(["replicas", "change"]),
        (true, false) => header.push("replicas"),
        (false, _) => {}
    }
    header.extend(match scale.is_weighted {
        true => ["of share", "|share"],
        false => ["of mean", "|mean"],
    });
    let cells = rows.iter().map(|row| {
        let mut cells = vec![Text::new(&row.peer)];
        cells.extend(row.before.map(|(before, _)| before.into()));
        cells.push(row.owned.into());
        cells.extend(row.before.map(|(before, _)| format_delta(before, row.owned)));
        if copies {
            cells.push(row.replicas.into());
            cells.extend(row.before.map(|(_, before)| format_delta(before, row.replicas)));
        }
        cells.extend([scale.percent(row), scale.bar(row)]);
        cells
    });
    table::rows(&header, cells, display)
}

/// `+3`, `-2`, `0`
fn format_delta(before: u64, after: u64) -> Text {
    match after.cmp(&before) {
        std::cmp::Ordering::Greater => Text::from(format!("+{}", after - before)).styled(style::CYAN),
        std::cmp::Ordering::Less => Text::from(format!("-{}", before - after)).styled(style::YELLOW),
        std::cmp::Ordering::Equal => Text::from(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOK: DisplayOptions = DisplayOptions {
        wide: false,
        colour: false,
        now: jiff::Timestamp::UNIX_EPOCH,
        width: None,
    };

    fn load(peer: &str, before: u32, after: u32) -> ShardLoad {
        ShardLoad {
            peer: peer.to_owned(),
            owned_before: before,
            owned_after: after,
            ..ShardLoad::default()
        }
    }

    #[test]
    fn mean_marker_is_aligned() {
        let text = render_current(
            &[load("p1", 0, 40), load("p2", 0, 20), load("p3", 0, 0)],
            &Weights::default(),
            LOOK,
        );
        assert_eq!(
            text,
            "2 peers own 20 to 40 each, 30.0 on average; 1 owns none\n\
             PEER  OWNED  OF MEAN  |MEAN\n\
             p1    40     133 %    ########################|########\n\
             p2    20     67 %     ################........|\n\
             p3    0      0 %      ........................|\n"
        );
    }

    #[test]
    fn fair_share_follows_weight() {
        let node = proto::v1::simulate_shards_request::Node {
            id: "p2".to_owned(),
            weight: Some(300),
            ..Default::default()
        };
        let weights = Weights::default().with_overrides(&[node]);
        let text = render_current(&[load("p1", 0, 10), load("p2", 0, 30)], &weights, LOOK);
        assert_eq!(
            text,
            "2 peers own 10 to 30 each, 20.0 on average\n\
             PEER  OWNED  OF SHARE  |SHARE\n\
             p1    10     100 %     ###########|\n\
             p2    30     100 %     ################################|\n"
        );
        let mut counted = ShardCounts::default();
        for (owner, shards) in [("p1", 10), ("p2", 30)] {
            let shard = proto::v1::Shard {
                owner: owner.to_owned(),
                ..Default::default()
            };
            (0..shards).for_each(|_| counted.add(&shard));
        }
        let known = PeerSummary { weights, silent: None };
        assert!(counted.render(&known, LOOK).ends_with(&text));
    }

    #[test]
    fn a_change_is_signed() {
        let text = render_change(
            &[load("p1", 4, 2), load("p2", 0, 2), load("p3", 2, 0)],
            &Weights::default(),
            LOOK,
        );
        let cells: Vec<Vec<&str>> = text
            .lines()
            .skip(2)
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert_eq!(cells[0][..6], ["p1", "4", "2", "-2", "100", "%"]);
        assert_eq!(cells[1][..6], ["p2", "0", "2", "+2", "100", "%"]);
        assert_eq!(cells[2][..6], ["p3", "2", "0", "-2", "0", "%"]);
        let gone = render_change(&[load("p1", 4, 0)], &Weights::default(), LOOK);
        assert!(gone.starts_with("PEER") && gone.contains("-4"), "{gone}");
        assert_eq!(render_current(&[], &Weights::default(), LOOK), "");
    }

    #[test]
    fn long_table_shows_only_top_and_bottom_peers() {
        let loads: Vec<ShardLoad> = (0..1_000).map(|at| load(&format!("p{at:03}"), 0, 1 + at)).collect();
        let text = render_current(&loads, &Weights::default(), LOOK);
        assert_eq!(text.lines().count(), 1 + 1 + 30 + 1, "{text}");
        assert!(
            text.contains("p999") && text.contains("p000") && !text.contains("p500"),
            "{text}"
        );
        assert!(text.contains("970 between them"), "{text}");
        let wide = render_current(&loads, &Weights::default(), DisplayOptions { wide: true, ..LOOK });
        assert_eq!(wide.lines().count(), 1 + 1 + 1_000);
    }
}
