//! Settings and their versions.

use std::time::Duration;

use proto::v1::{Config, ConfigVersion, Setting, setting::Source};

use super::{
    DisplayOptions, Show,
    diff::Difference,
    enum_label,
    record::MutableRecord,
    sanitize, style,
    table::Text,
    time::{relative, rfc3339},
};
use crate::failure::Failure;

/// The unit of a setting whose value is its text.
const ADDRESS: &str = "address";
/// The unit of a setting whose value is free text in its `choice`.
const TEXT: &str = "text";

/// Returns a value as `mesh config set` takes it: `15m`, `20%`, `0.5%`.
fn format_value(value: u64, unit: &str) -> String {
    match (unit, value) {
        ("ms", 1..) => api_client::duration::format(Duration::from_millis(value)),
        (ADDRESS, _) => String::new(),
        ("percent", _) => format!("{value}%"),
        ("permille", _) => format!("{}.{}%", value / 10, value % 10),
        _ => value.to_string(),
    }
}

/// Returns a setting's name, and its value with the unit: `retention.history = 3.6 s`.
pub fn format_with_unit(setting: &Setting) -> String {
    format!("{} = {}", sanitize(&setting.name), sanitize(&setting.text))
}

/// Returns a setting's value as users write it: a choice's name, a duration or a number.
pub fn format_setting(setting: &Setting) -> String {
    match setting.choice.as_str() {
        "" if setting.unit == ADDRESS => sanitize(&setting.text).into_owned(),
        "" => format_value(setting.value, &setting.unit),
        word => word.to_owned(),
    }
}

/// Returns a setting's default as users write it.
pub fn format_default(setting: &Setting) -> String {
    match setting.default_choice.as_str() {
        "" if setting.unit == ADDRESS => "none".to_owned(),
        "" => format_value(setting.default, &setting.unit),
        word => word.to_owned(),
    }
}

fn source(setting: &Setting) -> Text {
    let text = Text::from(enum_label(setting.source().as_str_name()));
    match setting.source() {
        Source::Set => text.styled(style::CYAN),
        Source::Default | Source::Unspecified => text,
    }
}

impl Show for Setting {
    fn name(&self) -> String {
        format!("setting/{}", self.name)
    }

    fn header(wide: bool) -> Vec<&'static str> {
        let mut header = vec!["name", "value", "source", "default", "min", "max"];
        if wide {
            header.push("doc");
        }
        header
    }

    fn row(&self, display: DisplayOptions) -> Vec<Text> {
        let number = |number| Text::from(format_value(number, &self.unit));
        let (default, min, max) = match (self.choices.first(), self.choices.last()) {
            (Some(first), Some(last)) => (Text::new(&self.default_choice), Text::new(first), Text::new(last)),
            _ if self.unit == TEXT => (Text::new(&self.default_choice), Text::new(""), Text::new("")),
            _ => (number(self.default), number(self.min), number(self.max)),
        };
        let mut row = vec![
            Text::new(&self.name),
            Text::from(format_setting(self)),
            source(self),
            default,
            min,
            max,
        ];
        if display.wide {
            row.push(Text::new(&self.doc));
        }
        row
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        let mut lines: Vec<_> = Self::header(false).into_iter().zip(self.row(display)).collect();
        lines.push(("unit", Text::new(&self.unit)));
        lines.push(("choices", Text::new(&self.choices.join(", "))));
        lines.push(("doc", Text::new(&self.doc)));
        lines
    }
}

impl MutableRecord for Config {
    fn standing(&self) -> String {
        String::new()
    }
    fn version(&self) -> u64 {
        self.version
    }
    fn changed_revision(&self) -> u64 {
        self.changed_revision
    }

    /// Compares setting by setting.
    fn differences(before: Option<&Self>, after: Option<&Self>) -> Result<Vec<Difference>, Failure> {
        let (before, after) = (
            before.map_or(&[][..], |b| &b.items),
            after.map_or(&[][..], |a| &a.items),
        );
        let differences = after.iter().filter_map(|after| {
            let before = before.iter().find(|before| before.name == after.name);
            let differs = before.is_none_or(|before| format_setting(before) != format_setting(after));
            differs.then(|| Difference {
                field: after.name.clone(),
                before: before.map(format_setting),
                after: Some(format_setting(after)),
            })
        });
        // A setting that the mesh's release does not know is gone once it is reset.
        let gone = before
            .iter()
            .filter(|before| after.iter().all(|left| left.name != before.name));
        let gone = gone.map(|before| Difference {
            field: before.name.clone(),
            before: Some(format_setting(before)),
            after: None,
        });
        Ok(differences.chain(gone).collect())
    }
}

impl Show for Config {
    fn name(&self) -> String {
        "config/mesh".to_owned()
    }

    fn header(_: bool) -> Vec<&'static str> {
        vec!["version", "revision", "changed", "set"]
    }

    fn row(&self, display: DisplayOptions) -> Vec<Text> {
        let set = self.items.iter().filter(|setting| setting.source() == Source::Set);
        let set: Vec<String> = set
            .map(|setting| format!("{}={}", setting.name, format_setting(setting)))
            .collect();
        vec![
            self.version.into(),
            self.changed_revision.into(),
            if display.wide {
                rfc3339(self.changed_at.as_ref()).into()
            } else {
                relative(self.changed_at.as_ref(), display.now).into()
            },
            Text::new(&set.join(", ")),
        ]
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        let mut lines: Vec<_> = Self::header(true).into_iter().zip(self.row(display)).collect();
        lines.push(("etag", Text::new(&self.etag)));
        if self.rollback_of != 0 {
            lines.push(("rollback of", format!("revision {}", self.rollback_of).into()));
        }
        lines
    }
}

impl Show for ConfigVersion {
    fn name(&self) -> String {
        format!("config/mesh@{}", self.revision)
    }

    fn header(wide: bool) -> Vec<&'static str> {
        let mut header = vec!["revision", "version", "time", "actor", "changes", "ticket", "reason"];
        if wide {
            header.push("rollback of");
        }
        header
    }

    fn row(&self, display: DisplayOptions) -> Vec<Text> {
        let changes = self.changes.iter();
        let changes: Vec<String> = changes
            .map(|change| {
                let (before, after) = match change.after_choice.as_str() {
                    "" if change.unit == ADDRESS => (change.before_text.clone(), change.after_text.clone()),
                    "" => (
                        format_value(change.before, &change.unit),
                        format_value(change.after, &change.unit),
                    ),
                    word => (change.before_choice.clone(), word.to_owned()),
                };
                format!("{} {before} -> {after}", change.name)
            })
            .collect();
        let at = self.changed_at.as_ref();
        let mut row = vec![
            self.revision.into(),
            self.version.into(),
            if display.wide {
                rfc3339(at).into()
            } else {
                relative(at, display.now).into()
            },
            Text::new(&self.actor),
            Text::new(&changes.join(", ")),
            Text::new(&self.ticket),
            Text::new(&self.reason),
        ];
        if display.wide {
            row.push(match self.rollback_of {
                0 => Text::new(""),
                revision => revision.into(),
            });
        }
        row
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        Self::header(true)
            .into_iter()
            .zip(self.row(DisplayOptions { wide: true, ..display }))
            .collect()
    }
}
