//! The fact of whether a shard is served.

use anstyle::Style;
use proto::v1::{Serving, Shard, serving::State};

use super::{DisplayOptions, enum_label, style, table::Text, time::format_time};

pub(super) fn colour(serving: &Serving) -> Style {
    match serving.state() {
        State::Served => style::GREEN,
        State::Uncertain | State::Unspecified => style::YELLOW,
        State::Unserved => style::RED,
        State::Stopped => style::DIM,
    }
}

/// Returns the state as one word.
pub fn state(serving: &Serving) -> Text {
    Text::from(enum_label(serving.state().as_str_name())).styled(colour(serving))
}

/// Returns the cause of a shard that is not served. `mesh manual` takes it as a topic.
pub fn cause(shard: &Shard) -> Text {
    Text::new(shard.serving.as_ref().map_or("", |serving| &serving.cause))
}

/// Returns the cause of a shard that is not served, as a sentence.
pub fn detail(shard: &Shard) -> Text {
    Text::new(shard.serving.as_ref().map_or("", |serving| &serving.detail))
}

/// Returns the state with its start and cause: `unserved, began 12s ago (owner_crashed): …`.
pub fn describe(serving: &Serving, display: DisplayOptions) -> Text {
    let mut text = enum_label(serving.state().as_str_name());
    if serving.since.is_some() {
        text += &format!(", began {}", format_time(serving.since.as_ref(), display));
    }
    if !serving.cause.is_empty() {
        text += &format!(" ({}): {}", serving.cause, serving.detail);
    }
    Text::from(text).styled(colour(serving))
}
