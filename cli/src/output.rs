//! Output formats, and the layout of each kind of record.

pub mod alarms;
pub mod approvals;
pub mod audit;
pub mod checks;
pub mod clusters;
pub mod config;
pub mod diff;
pub mod distribution;
pub(crate) mod errors;
mod findings;
pub mod history;
pub mod json;
pub mod keys;
pub mod levels;
pub mod members;
pub mod moves;
pub mod namespaces;
pub mod operations;
pub mod peers;
pub mod presence;
pub mod rebalance;
pub(crate) mod record;
pub mod replication;
mod revocations;
pub mod services;
pub mod serving;
pub mod shards;
pub mod status;
pub mod style;
pub mod table;
pub mod time;
pub mod upgrade;
pub mod watch;
pub mod why;

use std::{borrow::Cow, collections::BTreeMap};

use api_client::selector::quote;
use jiff::Timestamp;

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Aligned columns
    Table,
    /// More columns, full times
    Wide,
    /// The RPC's response, unchanged
    Json,
    /// The RPC's response as YAML
    Yaml,
    /// One JSON document per item, one per line
    Jsonl,
    /// Only the names: peer/p1
    Name,
}

impl Format {
    /// Returns the format's name on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Table => "table",
            Self::Wide => "wide",
            Self::Json => "json",
            Self::Yaml => "yaml",
            Self::Jsonl => "jsonl",
            Self::Name => "name",
        }
    }

    /// Returns true for the formats that are laid out for people.
    pub fn is_table(self) -> bool {
        matches!(self, Self::Table | Self::Wide)
    }

    /// Returns true for the JSON formats, in which errors are JSON too.
    pub fn is_json(self) -> bool {
        matches!(self, Self::Json | Self::Jsonl)
    }
}

/// Display options for tables.
#[derive(Debug, Clone, Copy)]
pub struct DisplayOptions {
    /// Show all columns and full timestamps.
    pub wide: bool,
    /// Use colour.
    pub colour: bool,
    /// The reference for relative times.
    pub now: Timestamp,
    /// The width that tables must fit. Pipes and `-o wide` have none.
    pub width: Option<usize>,
}

/// A record that can be shown.
pub trait Show: prost::Message + prost::Name {
    /// Returns the qualified name, such as `peer/p1`.
    fn name(&self) -> String;
    /// Returns the column names.
    fn header(wide: bool) -> Vec<&'static str>;
    /// Returns the table row, with one cell per column.
    fn row(&self, display: DisplayOptions) -> Vec<table::Text>;
    /// Returns named cells that only some records have. A table gains their columns with the first such record.
    fn optional_cells(&self) -> Vec<(&'static str, table::Text)> {
        Vec::new()
    }
    /// Returns all fields as labelled lines. Empty ones are hidden unless the format is `wide`.
    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, table::Text)>;
}

/// Returns true for characters that a terminal interprets. Control characters can move the cursor or change colours,
/// and bidirectional overrides and invisible characters can disguise text. Joiners stay, because scripts and emoji need them.
pub fn is_unsafe(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{061c}'
                | '\u{200b}'
                | '\u{200e}'
                | '\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{feff}'
                | '\u{fff9}'..='\u{fffb}'
                | '\u{e0000}'..='\u{e007f}'
        )
}

/// Makes text safe for a terminal by escaping every character that [`is_unsafe`].
pub fn sanitize(text: &str) -> Cow<'_, str> {
    if !text.chars().any(is_unsafe) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        match character {
            '\t' | '\r' | '\n' => out.extend(character.escape_default()),
            _ if is_unsafe(character) => out.extend(character.escape_unicode()),
            _ => out.push(character),
        }
    }
    Cow::Owned(out)
}

/// Formats a map as `k=v,k=v`, quoted so that it is a valid selector.
pub fn format_pairs(map: &BTreeMap<String, String>) -> String {
    let pairs = map.iter().map(|(key, value)| format!("{key}={}", quote(value)));
    pairs.collect::<Vec<_>>().join(",")
}

/// Joins texts, and quotes those that contain a comma.
pub fn join_quoted(texts: &[String], separator: &str) -> String {
    let texts = texts.iter().map(|text| match text.contains(',') {
        true => quote(text),
        false => text.into(),
    });
    texts.collect::<Vec<_>>().join(separator)
}

/// Quotes a text as one shell word.
pub fn shell_quote(text: &str) -> String {
    format!("'{}'", sanitize(text).replace('\'', "'\\''"))
}

/// Formats tenths of a percent as the mesh does: `12.5 %`.
pub fn percent(permille: u32) -> String {
    format!("{}.{} %", permille / 10, permille % 10)
}

/// Formats a count with its noun: `1 shard`, `2 shards`.
pub fn format_count(number: u64, one: &str) -> String {
    match number {
        1 => format!("1 {one}"),
        more => format!("{more} {one}s"),
    }
}

/// Formats the non-zero counts: `3 active, 1 cordoned`.
fn format_counts(kinds: &[(u32, &str)]) -> String {
    let nonzero = kinds.iter().filter(|(count, _)| *count > 0);
    let parts: Vec<String> = nonzero.map(|(count, kind)| format!("{count} {kind}")).collect();
    parts.join(", ")
}

/// Formats an enum value for tables, in lower case. An unknown value from a newer server becomes `-`.
pub fn enum_label(name: &str) -> String {
    if name.ends_with("_UNSPECIFIED") {
        "-".to_owned()
    } else {
        name.to_ascii_lowercase().replace('_', " ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_values_are_quoted() {
        let labels = [("team", "web,db"), ("gpu", ""), ("zone", "a")];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        assert_eq!(format_pairs(&labels), "gpu=,team=\"web,db\",zone=a");
        assert_eq!(
            join_quoted(&["sre".into(), "ops, nights".into()], ","),
            "sre,\"ops, nights\""
        );
        assert_eq!(shell_quote("team=it's"), "'team=it'\\''s'");
    }

    #[test]
    fn control_and_bidi_characters_are_escaped() {
        for (text, shown) in [
            ("plain, grün, 日本", "plain, grün, 日本"),
            ("a\tb\nc\u{1b}[2J", "a\\tb\\nc\\u{1b}[2J"),
            ("\u{7f}\u{9b}31m", "\\u{7f}\\u{9b}31m"),
            (
                "\u{202e}drawkcab\u{2066}\u{200f}\u{61c}",
                "\\u{202e}drawkcab\\u{2066}\\u{200f}\\u{61c}",
            ),
        ] {
            assert_eq!(sanitize(text), shown);
            assert_eq!(sanitize(&sanitize(text)), shown, "clean stays clean");
        }
        let turning = [
            '\u{200e}', '\u{202a}', '\u{202b}', '\u{202c}', '\u{202d}', '\u{2067}', '\u{2068}', '\u{2069}',
        ];
        assert!(turning.into_iter().all(is_unsafe));
    }
}
