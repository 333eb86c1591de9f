//! Colours. They are applied only on a terminal that allows them.

use anstyle::{AnsiColor, Style};

/// Errors and failures.
pub const RED: Style = AnsiColor::Red.on_default().bold();
/// Healthy states and success.
pub const GREEN: Style = AnsiColor::Green.on_default();
/// States that are blocked or need attention.
pub const YELLOW: Style = AnsiColor::Yellow.on_default();
/// Work in progress.
pub const CYAN: Style = AnsiColor::Cyan.on_default();
/// Finished or inactive states.
pub const DIM: Style = Style::new().dimmed();

/// Returns `text` in `style` if `colour` is true, otherwise plain.
pub fn paint(colour: bool, style: Style, text: &str) -> String {
    if colour {
        format!("{style}{text}{style:#}")
    } else {
        text.to_owned()
    }
}
