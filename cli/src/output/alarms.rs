//! Alarms as a table.

use proto::v1::Alarm;

use super::{
    DisplayOptions, sanitize, style,
    table::{self, Text},
    time,
};

/// The alarm for too many silent peers: the control plane is up, but the data plane may be down.
pub const MASS_SILENCE: &str = "MASS_SILENCE";

/// `alarm/2/NOSPACE`
pub fn name(alarm: &Alarm) -> String {
    format!("alarm/{}/{}", alarm.node, sanitize(&alarm.name))
}

/// Returns the alarm's node, or `-` for a mesh-wide alarm.
pub fn node(alarm: &Alarm) -> Text {
    match alarm.node {
        0 => Text::new("-"),
        node => node.into(),
    }
}

/// Returns a table of alarms.
pub fn table(alarms: &[Alarm], display: DisplayOptions) -> String {
    let rows = alarms.iter().map(|alarm| {
        let since = if display.wide {
            time::rfc3339(alarm.since.as_ref())
        } else {
            time::relative(alarm.since.as_ref(), display.now)
        };
        vec![
            Text::new(&alarm.name).styled(style::RED),
            node(alarm),
            since.into(),
            Text::new(&alarm.detail),
        ]
    });
    table::rows(&["alarm", "node", "since", "detail"], rows, display)
}
