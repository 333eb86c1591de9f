//! The text of one frame of `mesh shards top`: a heading, the fullest peers and the heaviest shards.

use anstyle::Style;
use api_client::Error;
use jiff::Timestamp;
use proto::v1::{HashRange, ListShardLoadsResponse, PeerLoad, list_shard_loads_response::Item};

use crate::output::{
    DisplayOptions, format_count, shards, style,
    table::{self, Text},
};

/// From these percentages of its share, a peer is yellow or red.
const WARM_PERCENT: u32 = 120;
const HOT_PERCENT: u32 = 150;
/// The widths of a full bar. There is no bar if the terminal has less room.
const BAR_MIN: usize = 5;
const BAR_MAX: usize = 24;
/// The fewest hex digits that a bound of a range is shortened to.
const DIGITS_MIN: usize = 4;

const NO_LOAD: &str = "No peer reports load. A service has to call `record` of its SDK, or send `capacity` and `load` in heartbeats. \
    A new leader needs a few seconds to hear them. To count shards instead, run `mesh shards list --summary`.";
const NO_SHARDS: &str = "There are no shards. To list the namespaces, run `mesh namespaces list`.";

/// One response, ready to be laid out.
pub struct Frame<'a> {
    namespace: Option<&'a str>,
    loads: &'a ListShardLoadsResponse,
    read_at: Timestamp,
    /// The reason why there is no newer response.
    error: Option<&'a Error>,
}

/// A table row, and the size and style of its bar.
struct Row {
    cells: Vec<Text>,
    size: u64,
    style: Style,
}

impl<'a> Frame<'a> {
    pub fn new(namespace: Option<&'a str>, loads: &'a ListShardLoadsResponse, read_at: Timestamp) -> Self {
        Self {
            namespace,
            loads,
            read_at,
            error: None,
        }
    }

    /// Marks the figures as old, if there is an error.
    pub fn with_error(self, error: Option<&'a Error>) -> Self {
        Self { error, ..self }
    }

    /// Lays out up to `rows` peers and as many shards.
    pub fn render(&self, rows: usize, display: DisplayOptions) -> String {
        self.render_rows(rows, rows, display)
    }

    /// Lays out as many of `rows` as fit in `lines`. Peers get at most a third of the lines.
    pub fn fit(&self, rows: usize, lines: usize, display: DisplayOptions) -> String {
        let render = |rows: usize| self.render_rows(rows.min(lines / 3).max(1), rows, display);
        let counts: Vec<usize> = (1..=rows.min(lines)).collect();
        let fitting = counts.partition_point(|rows| render(*rows).lines().count() <= lines);
        render(fitting.max(1)).split_inclusive('\n').take(lines).collect()
    }

    fn render_rows(&self, peers: usize, shards: usize, display: DisplayOptions) -> String {
        let mut text = self.heading(display);
        let items = self.loads.items.iter().filter(|item| item.load.is_some());
        let items: Vec<&Item> = items.take(shards).collect();
        if items.is_empty() {
            let why = if self.loads.items.is_empty() {
                NO_SHARDS
            } else {
                NO_LOAD
            };
            return format!("{text}\n{}", paragraph(why, display));
        }
        if !self.loads.peers.is_empty() {
            text.push('\n');
            text.push_str(&peer_table(&self.loads.peers, peers, display));
        }
        text.push('\n');
        text.push_str(&shard_table(&items, display));
        if items.iter().any(|item| !item.measured) {
            text.push_str(&paragraph("~ is an estimate from the owner's total load.", display));
        }
        text
    }

    fn heading(&self, display: DisplayOptions) -> String {
        let subject = self.namespace.unwrap_or("all namespaces");
        let time = self.read_at.strftime("%H:%M:%SZ");
        let mut text = paragraph(&format!("Load of {subject} at {time}"), display);
        if let Some(error) = self.error {
            let warning = paragraph(&format!("Not live, trying again: {}", error.detail()), display);
            for line in warning.lines() {
                text.push_str(&style::paint(display.colour, style::RED, line));
                text.push('\n');
            }
        }
        text
    }
}

/// Wraps a text at the terminal's width.
fn paragraph(text: &str, display: DisplayOptions) -> String {
    let wrapped = table::indented(0, text, display);
    wrapped.lines().flat_map(|line| [line.trim_start(), "\n"]).collect()
}

fn peer_table(peers: &[PeerLoad], rows: usize, display: DisplayOptions) -> String {
    let row = |peer: &PeerLoad| {
        let style = match peer.percent {
            HOT_PERCENT.. => style::RED,
            WARM_PERCENT.. => style::YELLOW,
            _ => Style::new(),
        };
        let load = match peer.unit.as_str() {
            "load" => peer.load.into(),
            _ => Text::new(""),
        };
        let percent = Text::from(format!("{}%", peer.percent)).styled(style);
        Row {
            cells: vec![Text::new(&peer.peer), percent, load, peer.shards.into()],
            size: peer.percent.into(),
            style,
        }
    };
    let (shown, hidden) = peers.split_at(rows.min(peers.len()));
    let header = ["peer", "of share", "load", "shards"];
    let mut text = table_with_bars(&header, shown.iter().map(row).collect(), display);
    if let Some(next) = hidden.first() {
        let more = format_count(hidden.len() as u64, "more peer");
        text.push_str(&paragraph(&format!("and {more} at {}% or less", next.percent), display));
    }
    text
}

fn shard_table(items: &[&Item], display: DisplayOptions) -> String {
    let is_elastic = items.iter().any(|item| item.range.is_some());
    let row = |item: &&Item| {
        let load = item.load.unwrap_or_default();
        let mut cells = vec![
            format!("{}/{}", item.namespace, item.shard).into(),
            format!("{}{load}", if item.measured { "" } else { "~" }).into(),
            Text::new(&item.owner),
        ];
        if is_elastic {
            let range = item.range.as_ref().map(|range| format_range(range, display.wide));
            let readers = match item.readers.len() {
                count @ 1.. if !display.wide => count.to_string(),
                _ => item.readers.join(","),
            };
            cells.extend([Text::new(&range.unwrap_or_default()), Text::new(&readers)]);
        }
        Row {
            cells,
            size: load,
            style: style::CYAN,
        }
    };
    let header: &[&str] = match is_elastic {
        true => &["shard", "load", "owner", "range", "readers"],
        false => &["shard", "load", "owner"],
    };
    table_with_bars(header, items.iter().map(row).collect(), display)
}

/// Shortens the bounds to the digits that tell them apart, unless the format is `wide`. A single hash is shown once.
fn format_range(range: &HashRange, wide: bool) -> String {
    let HashRange { first, last } = range;
    match first.chars().zip(last.chars()).position(|(a, b)| a != b) {
        None => first.clone(),
        Some(_) if wide => shards::range(range),
        Some(common) => {
            let digits = DIGITS_MIN.max(common + 1);
            format!("{first:.digits$}-{last:.digits$}")
        }
    }
}

/// Lays out a table. On a terminal, a last column of bars takes the room that is left.
fn table_with_bars(header: &[&str], rows: Vec<Row>, display: DisplayOptions) -> String {
    let column_width = |(column, name): (usize, &&str)| {
        let cells = rows.iter().filter_map(|row| row.cells.get(column));
        cells.map(Text::width).fold(name.len(), usize::max) + 2
    };
    let used: usize = header.iter().enumerate().map(column_width).sum();
    let room = display.width.unwrap_or(0).saturating_sub(used).min(BAR_MAX);
    if room < BAR_MIN {
        return table::rows(header, rows.into_iter().map(|row| row.cells), display);
    }
    let largest = rows.iter().map(|row| row.size).fold(1, u64::max);
    let with_bar = |Row { mut cells, size, style }: Row| {
        let length = (u128::from(size) * room as u128).div_ceil(largest.into());
        cells.push(Text::new(&"■".repeat(length as usize)).styled(style));
        cells
    };
    table::rows(&[header, &[""]].concat(), rows.into_iter().map(with_bar), display)
}
