//! The fact of whether a shard is served.

use anstyle::Style;
use proto::v1::{Serving, serving::State};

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
