//! The section `settings`.

use api_client::Client;
use prost_types::{Value, value::Kind};
use proto::v1::{Config, GetConfigRequest, PatchConfigRequest, Setting};

use super::{
    Fields, InputArgs, Request, Step,
    input::{Mistakes, Section},
};
use crate::{
    failure::Failure,
    misspelt_setting,
    output::config::{format_default, format_setting},
};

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

pub(super) fn plan(
    config: &Config,
    wanted: &Section<String>,
    args: &InputArgs,
    mistakes: &mut Mistakes,
) -> Option<Step> {
    let (before, mut places) = (fields(config), Fields::new());
    let defaults = Fields::from_iter(known(config).map(|setting| (setting.name.clone(), format_default(setting))));
    let mut after = if args.keep_omitted {
        before.clone()
    } else {
        Fields::new()
    };
    for (name, entry) in wanted {
        places.insert(name.clone(), entry.place());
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
