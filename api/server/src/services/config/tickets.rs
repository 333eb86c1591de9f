//! Reads and describes the settings `tickets.*`.

use std::collections::{BTreeMap, BTreeSet};

use prost_types::{Value, value::Kind};
use proto::v1;
use statemachine::{Command, ConfigChange, SetConfigWithTickets, record::TicketRule, ticket};

use crate::Error;

/// The parts of the ticket rule that a request names.
#[derive(Default)]
pub(super) struct TicketChange {
    actions: Option<BTreeSet<String>>,
    pattern: Option<String>,
}

impl TicketChange {
    /// Takes the ticket settings out of a request. Null and an empty text reset a setting.
    pub(super) fn take(settings: &mut BTreeMap<String, Value>) -> Result<Self, Error> {
        let actions = take_text(settings, TicketRule::ACTIONS, TicketRule::NO_ACTIONS)?;
        Ok(Self {
            actions: actions.as_deref().map(parse_actions),
            pattern: take_text(settings, TicketRule::PATTERN, ticket::ANY)?,
        })
    }

    /// Returns the change that restores an earlier rule.
    pub(super) fn restoring(earlier: TicketRule, current: Option<&TicketRule>) -> Self {
        if current == Some(&earlier) {
            return Self::default();
        }
        Self {
            actions: Some(earlier.actions),
            pattern: Some(earlier.pattern),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.actions.is_none() && self.pattern.is_none()
    }

    /// Returns the command for this change and that of the other settings.
    pub(super) fn together_with(self, others: ConfigChange) -> Command {
        if self.is_empty() {
            return others.into();
        }
        let Self { actions, pattern } = self;
        SetConfigWithTickets {
            others,
            actions,
            pattern,
        }
        .into()
    }
}

fn take_text(settings: &mut BTreeMap<String, Value>, name: &str, default: &str) -> Result<Option<String>, Error> {
    let Some(value) = settings.remove(name) else {
        return Ok(None);
    };
    match value.kind {
        Some(Kind::StringValue(text)) if !text.trim().is_empty() => Ok(Some(text.trim().to_owned())),
        Some(Kind::StringValue(_) | Kind::NullValue(_)) => Ok(Some(default.to_owned())),
        _ => Err(Error::invalid(
            "settings",
            format!("`{name}`: write one text, with commas between its parts"),
        )),
    }
}

fn parse_actions(text: &str) -> BTreeSet<String> {
    if text.eq_ignore_ascii_case(TicketRule::NO_ACTIONS) {
        return BTreeSet::new();
    }
    text.split(',').map(|action| action.trim().to_owned()).collect()
}

/// Describes the ticket settings that differ between two versions.
pub(super) fn changes(before: &TicketRule, after: &TicketRule) -> Vec<v1::config_version::Change> {
    let pairs = before.settings().into_iter().zip(after.settings());
    let changed = pairs.filter(|(old, new)| old != new);
    let changes = changed.map(|((name, old), (_, new))| v1::config_version::Change {
        name: name.to_owned(),
        unit: api_records::TEXT_UNIT.to_owned(),
        before_choice: old.clone(),
        after_choice: new.clone(),
        before_text: old,
        after_text: new,
        ..v1::config_version::Change::default()
    });
    changes.collect()
}
