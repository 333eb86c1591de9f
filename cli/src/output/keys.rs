//! The keys that have a process of their own, and their failures.

use std::time::Duration;

use proto::v1::{KeyFailure, KeyStatus, key_status::State};

use super::{DisplayOptions, Show, enum_label, style, table::Text, time::format_duration};

impl Show for KeyStatus {
    fn name(&self) -> String {
        format!("key/{}", self.key_hash)
    }

    fn header(wide: bool) -> Vec<&'static str> {
        let mut header = vec!["key", "state", "peer", "age", "idle", "memory", "cpu", "requests"];
        if wide {
            header.extend(["open", "hash"]);
        }
        header
    }

    fn row(&self, display: DisplayOptions) -> Vec<Text> {
        let state = Text::from(enum_label(self.state().as_str_name()));
        let of_process = |figure: String| match self.state() {
            State::Failed => Text::new("-"),
            State::Unspecified | State::Starting | State::Awake | State::Stopping => figure.into(),
        };
        let processor_time = duration(self.processor_time).unwrap_or_default();

        let mut row = vec![
            Text::new(key_or_hash(&self.key, &self.key_hash)),
            match self.state() {
                State::Awake => state.styled(style::GREEN),
                State::Failed => state.styled(style::RED),
                State::Unspecified | State::Starting | State::Stopping => state,
            },
            Text::new(&self.peer),
            short_duration(self.age).into(),
            short_duration(self.idle).into(),
            of_process(indicatif::HumanBytes(self.memory_bytes).to_string()),
            of_process(format!("{:.2}s", processor_time.as_secs_f64())),
            of_process(self.total_requests.to_string()),
        ];
        if display.wide {
            row.extend([of_process(self.open_requests.to_string()), Text::new(&self.key_hash)]);
        }
        row
    }

    fn optional_cells(&self) -> Vec<(&'static str, Text)> {
        Vec::from_iter(
            self.failure
                .iter()
                .map(|failure| ("failure", Text::new(&failure.reason))),
        )
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        let cells = Self::header(display.wide).into_iter().zip(self.row(display));
        cells.chain(self.optional_cells()).collect()
    }
}

/// Returns the fields that describe a failure of a key's process.
pub fn failure_lines(failure: &KeyFailure) -> Vec<(&'static str, Text)> {
    let (age, peer) = (short_duration(failure.age), &failure.peer);
    let mut lines = vec![("failure", format!("{age} ago on {peer}: {}", failure.reason).into())];
    lines.extend(failure.exit_code.map(|code| ("exit code", code.into())));
    lines.extend(failure.last_lines.iter().map(|line| ("output", Text::new(line))));
    lines
}

/// An agent shows a secret key only as its hash.
fn key_or_hash<'a>(key: &'a str, hash: &'a str) -> &'a str {
    if key.is_empty() { hash } else { key }
}

fn duration(time: Option<prost_types::Duration>) -> Option<Duration> {
    time?.try_into().ok()
}

fn short_duration(time: Option<prost_types::Duration>) -> String {
    duration(time).map_or_else(|| "-".to_owned(), |time| format_duration(time.as_secs()))
}
