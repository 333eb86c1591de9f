//! Progress indicators for long-running work.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::{app::App, output::sanitize};

/// Returns a progress line. It is hidden unless standard error is a terminal.
pub fn start_bar(app: &App<'_>) -> ProgressBar {
    with_template(app, "{spinner} {msg} ({elapsed})")
}

fn with_template(app: &App<'_>, template: &str) -> ProgressBar {
    if !app.streams.err_is_terminal {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar.enable_steady_tick(Duration::from_millis(120));
    bar
}

/// A line of progress that is cut to the terminal's width, and cleared when it is dropped.
pub struct Spinner(ProgressBar);

impl Spinner {
    /// Starts the spinner. It is hidden unless standard error is a terminal.
    pub fn new(app: &App<'_>) -> Self {
        Self(with_template(app, "{spinner} ({elapsed}) {wide_msg}"))
    }

    /// Replaces the message.
    pub fn show(&self, message: &str) {
        self.0.set_message(sanitize(message).into_owned());
    }

    /// Hides the line while `write` prints other output.
    pub fn suspend<T>(&self, write: impl FnOnce() -> T) -> T {
        self.0.suspend(write)
    }
}

impl Drop for Spinner {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
