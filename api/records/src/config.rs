//! Settings.

use std::time::Duration;

use api_input::duration::humanize;
use proto::v1;
use statemachine::record::{Approvers, Config, DEFINITIONS, Definition, EXTRA_WEIGHT, SettingUnit, TicketRule};

use crate::time;

/// Returns the name of a choice's value; empty if the setting is numeric.
#[must_use]
pub fn choice(definition: &Definition, value: u64) -> String {
    let index = usize::try_from(value).unwrap_or(usize::MAX);
    definition
        .unit
        .choices()
        .get(index)
        .map_or_else(String::new, |&word| word.to_owned())
}

/// Formats a setting's value with its unit: `3.6 s`.
#[must_use]
pub fn setting_text(definition: &Definition, value: u64) -> String {
    match definition.unit {
        SettingUnit::Milliseconds if value > 0 => humanize(Duration::from_millis(value)),
        SettingUnit::Percent => format!("{value} %"),
        SettingUnit::Permille if value.is_multiple_of(10) => format!("{} %", value / 10),
        SettingUnit::Permille => format!("{}.{} %", value / 10, value % 10),
        SettingUnit::Approvers | SettingUnit::Mode => choice(definition, value),
        SettingUnit::Milliseconds | SettingUnit::Count => value.to_string(),
    }
}

/// The `unit` of a setting that is stored and that this program does not know.
pub const UNKNOWN_UNIT: &str = "unknown";

/// The `unit` of a setting whose value is the `host:port` in its `text`.
pub const ADDRESS_UNIT: &str = "address";

fn witness(config: &Config) -> v1::Setting {
    let source = match config.witness {
        Some(_) => v1::setting::Source::Set,
        None => v1::setting::Source::Default,
    };
    v1::Setting {
        name: Config::WITNESS.to_owned(),
        source: source.into(),
        unit: ADDRESS_UNIT.to_owned(),
        doc: "The witness that votes on the mesh lease and on takeovers, as host:port.".to_owned(),
        text: config.witness.as_deref().unwrap_or("none").to_owned(),
        ..v1::Setting::default()
    }
}

/// The `unit` of a setting whose value is the free text in its `choice`.
pub const TEXT_UNIT: &str = "text";

fn ticket_settings(rule: &TicketRule) -> impl Iterator<Item = v1::Setting> {
    let docs = [
        "The actions that need a change ticket: names of approval rules, such as `peers.drain,config.set`.",
        "The forms of a required ticket, such as `CHG-{number},INC-{number}`.",
    ];
    let settings = rule.settings().into_iter().zip(TicketRule::default().settings());
    settings.zip(docs).map(|(((name, text), (_, default)), doc)| {
        let source = if text == default {
            v1::setting::Source::Default
        } else {
            v1::setting::Source::Set
        };
        v1::Setting {
            name: name.to_owned(),
            source: source.into(),
            unit: TEXT_UNIT.to_owned(),
            doc: doc.to_owned(),
            choice: text.clone(),
            default_choice: default,
            text,
            ..v1::Setting::default()
        }
    })
}

/// Converts an unknown setting that another release stored.
fn unknown(name: &str, value: u64) -> v1::Setting {
    let is_rule = name.starts_with("approvals.");
    let (choice, effect) = match is_rule {
        true => (
            Approvers::from_setting(value).as_str(),
            "Every action that can take approval takes it until the rule is reset.",
        ),
        false => ("", "It has no effect."),
    };
    v1::Setting {
        name: name.to_owned(),
        value,
        source: v1::setting::Source::Set.into(),
        unit: UNKNOWN_UNIT.to_owned(),
        doc: format!("Stored by another release, and not known to this one. {effect}"),
        choice: choice.to_owned(),
        text: if is_rule { choice.to_owned() } else { value.to_string() },
        ..v1::Setting::default()
    }
}

/// Converts a setting that this program knows. `set` is the operator's value, if there is one.
fn setting(name: &str, definition: &Definition, set: Option<u64>) -> v1::Setting {
    let source = match set {
        Some(_) => v1::setting::Source::Set,
        None => v1::setting::Source::Default,
    };
    let value = set.unwrap_or(definition.default);
    v1::Setting {
        name: name.to_owned(),
        value,
        source: source.into(),
        default: definition.default,
        min: definition.min,
        max: definition.max,
        unit: definition.unit.as_str().to_owned(),
        doc: definition.doc.to_owned(),
        choice: choice(definition, value),
        default_choice: choice(definition, definition.default),
        choices: definition.unit.choices().iter().map(|&word| word.to_owned()).collect(),
        text: setting_text(definition, value),
    }
}

/// Converts all settings with their current values: known ones, then other stored ones. Ranges, defaults and
/// descriptions come from this release.
#[must_use]
pub fn config(config: &Config) -> v1::Config {
    let known = DEFINITIONS.iter().map(|definition| {
        let set = config.overrides.get(definition.name).copied();
        setting(definition.name, definition, set)
    });
    let settings = config.settings();
    let weights = settings.extra_weights.iter();
    let weights = weights.map(|(name, weight)| setting(name, &EXTRA_WEIGHT, Some(*weight)));
    let unknown = settings.unknown.iter().map(|(name, value)| unknown(name, *value));
    let texts = ticket_settings(&config.tickets).chain([witness(config)]);
    let items = known.chain(texts).chain(weights).chain(unknown).collect();
    let meta = &config.meta;
    v1::Config {
        items,
        version: meta.version,
        etag: meta.etag().to_string(),
        changed_revision: meta.changed.revision.0,
        changed_at: Some(time(meta.changed_wall_ms)),
        rollback_of: config.rollback_of.map_or(0, |revision| revision.0),
        history_loss: None,
        lease_change: None,
    }
}

#[cfg(test)]
mod tests {
    use statemachine::record::Meta;

    use super::*;

    #[test]
    fn setting_of_another_release_is_shown() {
        let stored = [
            ("limits.retired", 9),
            ("approvals.peers.retire", 2),
            ("limits.peers", 7),
        ];
        let config = config(&Config {
            overrides: stored
                .iter()
                .map(|(name, value)| ((*name).to_owned(), *value))
                .collect(),
            rollback_of: None,
            witness: None,
            tickets: TicketRule::default(),
            meta: Meta::default(),
        });
        assert_eq!(config.items.len(), DEFINITIONS.len() + 5);
        for (name, value) in stored {
            let shown = config.items.iter().find(|item| item.name == name).unwrap();
            assert_eq!(
                (shown.value, shown.source()),
                (value, v1::setting::Source::Set),
                "{name}"
            );
            assert_eq!(shown.unit == UNKNOWN_UNIT, name != "limits.peers", "{name}");
        }
    }
}
