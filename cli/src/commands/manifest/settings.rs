//! The section `settings`.

use api_client::Client;
use prost_types::{Value, value::Kind};
use proto::v1::{Config, GetConfigRequest, PatchConfigRequest, Setting};
use statemachine_rules::ticket::Pattern;

use super::{
    Fields, InputArgs, Request, Step,
    input::{Mistakes, Section},
};
use crate::{
    failure::Failure,
    history_loss::DELETING_SETTINGS,
    misspelt_setting,
    output::{
        config::{format_default, format_setting},
        diff::Difference,
    },
};

const TICKET_PATTERN: &str = "tickets.pattern";
const WEIGHT_PREFIX: &str = "rebalance.weight.";

pub async fn read(client: &Client) -> Result<Config, Failure> {
    Ok(client.get_config(GetConfigRequest {}).await?.message)
}

/// Leaves out the settings that another release has stored, which this one can neither check nor set.
fn known(config: &Config) -> impl Iterator<Item = &Setting> {
    config.items.iter().filter(|setting| setting.unit != "unknown")
}

/// Returns the settings that differ from their defaults.
pub fn fields(config: &Config) -> Fields {
    let changed = known(config).filter(|setting| format_setting(setting) != format_default(setting));
    changed
        .map(|setting| (setting.name.clone(), format_setting(setting)))
        .collect()
}

/// Returns the number that a setting has after a step.
pub(super) fn number_after(config: &Config, step: Option<&Step>, name: &str) -> Option<usize> {
    let setting = known(config).find(|setting| setting.name == name)?;
    let text = match step.and_then(|step| step.differences.iter().find(|one| one.field == name)) {
        Some(change) => change.after.clone().unwrap_or_else(|| format_default(setting)),
        None => format_setting(setting),
    };
    text.parse().ok()
}

/// Returns a ticket that the mesh accepts.
pub(super) fn example_ticket(config: &Config) -> String {
    let setting = known(config).find(|setting| setting.name == TICKET_PATTERN);
    let pattern = setting.and_then(|setting| Pattern::parse(&setting.text));
    pattern.map_or_else(|| "mesh-diff".to_owned(), |pattern| pattern.example())
}

/// Refuses a duration without its unit. The mesh does so too, but a reader's `mesh diff` cannot ask it for a dry run.
fn check_unit(config: &Config, name: &str, value: &str) -> Result<(), String> {
    let duration = known(config).find(|setting| setting.name == name && setting.unit == "ms");
    match (duration, value.trim().parse::<u64>()) {
        (Some(setting), Ok(number @ 1..)) => {
            let why = api_input::duration::ask_for_unit(number, &(setting.min..=setting.max));
            Err(format!("cannot use `{name}`: {why}"))
        }
        _ => Ok(()),
    }
}

/// Returns a warning if a difference lowers a limit of the history.
pub(super) fn warn_of_shorter_retention(difference: &Difference) -> Option<String> {
    let Difference { field, before, after } = difference;
    if !DELETING_SETTINGS.contains(&field.as_str()) {
        return None;
    }

    let after = after.as_deref()?;
    let old_limit = before.as_deref().and_then(history_limit).unwrap_or(u128::MAX);
    (history_limit(after)? < old_limit)
        .then(|| format!("{field} = {after} permanently deletes all older history and audit"))
}

/// Returns a limit of the history in revisions or milliseconds, or `None` if it keeps everything.
fn history_limit(text: &str) -> Option<u128> {
    let milliseconds = api_input::duration::parse(text).map(|age| age.as_millis());
    text.parse().or(milliseconds).ok().filter(|limit| *limit > 0)
}

pub(super) fn plan(
    config: &Config,
    wanted: &Section<String>,
    args: &InputArgs,
    mistakes: &mut Mistakes,
) -> Option<Step> {
    let (before, mut places) = (fields(config), Fields::new());
    // The mesh lists the weight of a figure or of a third party's scorer only while that is set.
    let weights = wanted.keys().filter(|name| name.starts_with(WEIGHT_PREFIX));
    let mut defaults = Fields::from_iter(weights.map(|name| (name.clone(), "0".to_owned())));
    defaults.extend(known(config).map(|setting| (setting.name.clone(), format_default(setting))));
    let mut after = if args.keep_omitted {
        before.clone()
    } else {
        Fields::new()
    };
    for (name, entry) in wanted {
        places.insert(name.clone(), entry.place());
        if let Err(why) = check_unit(config, name, &entry.value) {
            mistakes.add(entry.place(), why);
        }
        match defaults.get(name) {
            Some(default) if *default == entry.value => drop(after.remove(name)),
            Some(_) => drop(after.insert(name.clone(), entry.value.clone())),
            None => mistakes.add(
                entry.place(),
                format!(
                    "there is no setting `{name}`: {}",
                    misspelt_setting::advice(config, name)
                ),
            ),
        }
    }
    let changed = defaults.into_keys().filter(|name| before.get(name) != after.get(name));
    let patch = changed.map(|name| {
        let kind = Some(after.get(&name).cloned().map_or(Kind::NullValue(0), Kind::StringValue));
        (name, Value { kind })
    });
    let request = PatchConfigRequest {
        settings: patch.collect(),
        ..Default::default()
    };
    Step::new(Request::Settings(request), &config.etag, &before, &after, &places)
}
