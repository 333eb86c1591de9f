//! The findings of the mesh or of one service.

use proto::v1::{Alarm, status::Finding};

use super::{
    DisplayOptions, style,
    table::{self, Text},
};

/// Lists the findings, each with its detail and its next step. The table of alarms has the details of those.
pub fn render(findings: &[Finding], alarms: &[Alarm], display: DisplayOptions) -> String {
    let mut lines = Vec::new();
    for found in findings {
        let (label, colour) = match found.severity.as_str() {
            "critical" => ("critical", style::RED),
            "warning" => ("warning", style::YELLOW),
            _ => ("notice", style::YELLOW),
        };
        lines.push((label, Text::new(&found.summary).styled(colour)));
        if !found.detail.is_empty() && alarms.iter().all(|alarm| alarm.name != found.name) {
            lines.push(("  detail", Text::new(&found.detail)));
        }
        lines.push(("  next", Text::new(&found.hint)));
    }
    table::fields(&lines, display)
}
