//! Generates the tables of `docs/reference/settings.md` from the definitions of the mesh's settings.

use std::time::Duration;

use statemachine::record::{DEFINITIONS, Definition, EXTRA_WEIGHT, SettingUnit};

use super::golden;

/// Returns a value as `mesh config set` takes it.
fn format_value(unit: SettingUnit, value: u64) -> String {
    match unit {
        SettingUnit::Count => value.to_string(),
        SettingUnit::Milliseconds => api_client::duration::format(Duration::from_millis(value)),
        SettingUnit::Percent => format!("{value}%"),
        SettingUnit::Permille => format!("{}.{}%", value / 10, value % 10),
        SettingUnit::Approvers | SettingUnit::Mode => unit.choices()[value as usize].to_owned(),
    }
}

fn row(setting: &Definition) -> String {
    let Definition { name, unit, doc, .. } = *setting;
    let [default, min, max] = [setting.default, setting.min, setting.max].map(|value| format_value(unit, value));
    let range = match unit.choices() {
        [] => format!("{min} to {max}"),
        choices => choices.join(", "),
    };
    format!("| `{name}` | `{default}` | {range} | {doc} |\n")
}

#[test]
fn settings_page_is_up_to_date() {
    let mut settings: Vec<_> = DEFINITIONS.iter().chain([&EXTRA_WEIGHT]).collect();
    settings.sort_by_key(|setting| setting.name);
    let (mut tables, mut last_prefix) = (String::new(), "");
    for setting in settings {
        let (prefix, _) = setting.name.split_once('.').unwrap();
        if prefix != last_prefix {
            tables += &format!("\n## `{prefix}`\n\n| setting | default | values | meaning |\n|---|---|---|---|\n");
            last_prefix = prefix;
        }
        tables += &row(setting);
    }
    golden::check_block("docs/reference/settings.md", &tables);
}
