//! Writes the [`Record`] of a run as one HTML file, without scripts or other files.
//!
//! The file's size does not grow with the length of the run. Plots have a fixed number of steps, short spans are merged,
//! and long lists are cut with a note.

mod chart;
mod markup;
mod plots;
#[cfg(test)]
mod tests;
mod timeline;
mod violations;

use std::path::Path;

use self::{
    chart::Frame,
    markup::{clipped, clock, counted, duration, omitted, table, text},
};
use crate::{Error, Result, record::Record};

/// Maximum number of items in a list or a table.
const ITEMS_MAX: usize = 100;

/// Maximum number of faults in their table.
const FAULTS_MAX: usize = 500;

/// Writes the report of a run to `path`.
///
/// # Errors
/// The file cannot be written.
pub fn write(record: &Record, path: &Path) -> Result<()> {
    std::fs::write(path, page(record)).map_err(|error| Error::File {
        path: path.to_owned(),
        error,
    })
}

fn page(record: &Record) -> String {
    let frame = Frame::of(record);
    let (title, verdict) = (text(&record.title), verdict(record));
    let mut html = format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n\
         <title>{verdict} · {title}</title>\n<style>\n{}</style>\n<h1>{title}</h1>\n",
        include_str!("report/style.css")
    );
    html += &format!(
        "<div class=\"verdict {}\"><b>{verdict}</b>{} in {}",
        if record.passed() { "good" } else { "bad" },
        counted(record.requests.len(), "request"),
        duration(frame.end_us)
    );
    if !record.faults.is_empty() {
        html += &format!(", under {}", counted(record.faults.len(), "fault"));
    }
    if !record.skipped.is_empty() {
        html += &format!("; {} of the nemeses could not run", record.skipped.len());
    }
    html += "</div>\n<p class=\"settings\">";
    for (name, value) in record.settings.iter().take(ITEMS_MAX) {
        html += &format!("<span>{} <b>{}</b></span> ", text(name), text(value));
    }
    html += "</p>\n";
    let mut section = |name: &str, is_shown: bool, content: &dyn Fn() -> String| {
        if is_shown {
            html += &format!("<h2>{name}</h2>\n{}", content());
        }
    };
    section("Error that ended the run", record.error.is_some(), &|| {
        list(record.error.as_slice())
    });
    section("Violations", !record.violations.is_empty(), &|| {
        violations::draw(record, &frame)
    });
    section("Unmet requirements", !record.missing.is_empty(), &|| {
        list(&record.missing)
    });
    section("Nemeses that could not run", !record.skipped.is_empty(), &|| {
        skipped(record)
    });
    let has_spans = record.faults.len() + record.leaders.len() + record.owners.len() > 0;
    section("Timeline", has_spans, &|| timeline::draw(record, &frame));
    section("Availability and latency", !record.requests.is_empty(), &|| {
        plots::draw(&frame, &record.requests)
    });
    section("Checks", !record.checked.is_empty(), &|| list(&record.checked));
    section("Faults in order", !record.faults.is_empty(), &|| faults(record, &frame));
    html + "</html>\n"
}

fn verdict(record: &Record) -> String {
    if record.passed() {
        "Passed".to_owned()
    } else if record.failures() > 0 {
        format!("Failed: {}", counted(record.failures(), "violation"))
    } else if record.error.is_some() {
        "Failed: the run was not completed".to_owned()
    } else {
        format!("Failed: {}", counted(record.missing.len(), "unmet requirement"))
    }
}

fn list(items: &[String]) -> String {
    let shown = items.iter().take(ITEMS_MAX);
    let shown: Vec<_> = shown.map(|item| format!("<li>{}</li>\n", text(item))).collect();
    format!(
        "<ul>\n{}</ul>\n{}",
        shown.concat(),
        omitted(items.len(), ITEMS_MAX, "items")
    )
}

fn skipped(record: &Record) -> String {
    let rows = record.skipped.iter().map(|nemesis| {
        let effect = if nemesis.allowed {
            "allowed"
        } else {
            "<b>fails the run</b>"
        };
        [text(&nemesis.name), text(&nemesis.reason), effect.to_owned()]
    });
    table(["nemesis", "reason", "effect"], rows, ITEMS_MAX)
}

fn faults(record: &Record, frame: &Frame) -> String {
    let mut faults: Vec<_> = record.faults.iter().collect();
    faults.sort_by_key(|fault| fault.from_us);
    let rows = faults.into_iter().map(|fault| {
        [
            clock(fault.from_us, 3),
            duration(fault.until_us.min(frame.end_us).saturating_sub(fault.from_us)),
            clipped(&fault.lane, 80),
            format!(
                "{}<small>{}</small>",
                clipped(&fault.label, 200),
                clipped(&fault.detail, 400)
            ),
        ]
    });
    table(["began", "lasted", "nemesis", "target"], rows, FAULTS_MAX)
}
