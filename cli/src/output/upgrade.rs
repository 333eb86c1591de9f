//! The progress of an upgrade.

use proto::v1::Upgrade;

use super::{
    DisplayOptions, sanitize, style,
    table::{self, Text},
};

/// `level/2`
pub fn name(level: u32) -> String {
    format!("level/{level}\n")
}

/// Lays out the current feature level, each node's release, and the blockers of an upgrade.
pub fn render(upgrade: &Upgrade, display: DisplayOptions) -> String {
    let highest = upgrade.nodes.iter().map(|node| node.feature_level).max();
    let next = match highest {
        Some(highest) if highest > upgrade.feature_level && upgrade.blockers.is_empty() => {
            Text::from(format!("`mesh upgrade finalize` raises it to {highest}")).styled(style::GREEN)
        }
        Some(highest) if highest > upgrade.feature_level => {
            Text::from(format!("{highest}, once every node supports it")).styled(style::YELLOW)
        }
        Some(_) | None => Text::new("nothing to finalize"),
    };
    let mut out = table::fields(
        &[("feature level", upgrade.feature_level.into()), ("next", next)],
        display,
    );
    out.push('\n');
    let rows = upgrade.nodes.iter().map(|node| {
        let level = match node.feature_level {
            0 => Text::new(""),
            level if Some(level) < highest => Text::from(level).styled(style::YELLOW),
            level => Text::from(level),
        };
        vec![node.node.into(), Text::new(&node.version), level]
    });
    out.push_str(&table::rows(&["node", "version", "up to level"], rows, display));
    if !upgrade.blockers.is_empty() {
        out.push('\n');
        for blocker in &upgrade.blockers {
            out.push_str(&format!("{}\n", sanitize(blocker)));
        }
    }
    out
}
