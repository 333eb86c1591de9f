//! The preview of a dry run: its checks, and the requirements to commit it.

mod titles;

use api_client::{Error, Meta};
use api_input::milliseconds::humanize_durations;
use prost::{Message, Name};
use proto::{
    json::{Json, dynamic},
    v1::{
        Preview,
        preview::{Check, check::Verdict},
    },
};
use serde::Serialize;

use self::titles::title_of;
use crate::{
    app::App,
    failure::Failure,
    output::{DisplayOptions, Format, checks::Figures, json, sanitize, style, table},
};

/// The RPC's response with the member `preview`, as REST returns it for a dry run.
#[derive(Serialize)]
struct Document<'a> {
    #[serde(flatten)]
    record: Option<Json<'a>>,
    preview: Json<'a>,
}

/// Writes a dry run's response with its preview, as JSON or YAML. Returns false for other formats, or if there is no
/// preview.
pub fn try_print_document<M: Message + Name>(app: &mut App<'_>, message: &M, meta: &Meta) -> Result<bool, Failure> {
    let Some(preview) = &meta.preview else {
        return Ok(false);
    };
    let message = dynamic(message).map_err(format_failure)?;
    let is_written = write(app, Some(Json(&message)), preview)?;
    if is_written && preview.truncated {
        app.print_note("the preview's changes are truncated; the same dry run over REST returns all of them")?;
    }
    Ok(is_written)
}

fn write(app: &mut App<'_>, record: Option<Json<'_>>, preview: &Preview) -> Result<bool, Failure> {
    let preview = dynamic(preview).map_err(format_failure)?;
    let preview = Json(&preview);
    let document = Document { record, preview };
    let text = match app.format() {
        Format::Json => json::document(&document)?,
        Format::Jsonl => json::document_line(&document)?,
        Format::Yaml => json::document_yaml(&document)?,
        Format::Name | Format::Table | Format::Wide => return Ok(false),
    };
    app.print(&text)?;
    Ok(true)
}

fn format_failure(error: impl std::fmt::Display) -> Failure {
    Failure::new("internal", format!("cannot show the preview: {error}"), "")
}

/// Prints the checks of a successful dry run, in table formats.
pub fn print_checks(app: &mut App<'_>, meta: &Meta) -> Result<(), Failure> {
    match &meta.preview {
        Some(preview) if matches!(app.format(), Format::Table | Format::Wide) => {
            let text = render(preview, app.display_options());
            Ok(app.print(&text)?)
        }
        Some(_) | None => Ok(()),
    }
}

/// Prints the checks of a rejected dry run, before the error.
pub fn print_rejection(app: &mut App<'_>, error: &Error) -> Result<(), Failure> {
    let Some(preview) = &error.problem().preview else {
        return Ok(());
    };
    if matches!(app.format(), Format::Table | Format::Wide) {
        app.print_line("it would be refused (dry run, nothing was changed)")?;
        let text = render(preview, app.display_options());
        return Ok(app.print(&text)?);
    }
    write(app, None, preview).map(drop)
}

/// Returns one line per check, then the steps and the required confirmation.
fn render(preview: &Preview, display: DisplayOptions) -> String {
    let mut text = String::new();
    if !preview.checks.is_empty() {
        text.push_str("checks:\n");
    }
    for check in &preview.checks {
        let (word, paint) = match check.verdict() {
            Verdict::Passed => ("passed", style::GREEN),
            Verdict::Failed => ("FAILED", style::RED),
            Verdict::NotMade | Verdict::Unspecified => ("skipped", style::YELLOW),
        };
        let values = describe_check(check).map_or_else(String::new, |values| format!(": {values}"));
        let rest = format!("{}{}{values}", " ".repeat(9 - word.len()), title_of(check));
        text.push_str(&table::item(word, paint, &rest, display));
    }
    for (at, step) in preview.steps.iter().enumerate() {
        if at == 0 {
            text.push_str("steps:\n");
        }
        text.push_str(&table::indented(2, &format!("{} {}", at + 1, step.name), display));
    }
    if !preview.confirm.is_empty() {
        text.push_str(&format!(
            "it has to be confirmed: --confirm {}\n",
            sanitize(&preview.confirm)
        ));
    }
    text
}

/// Returns the text after a check's title, or `None` if the title and the verdict say everything.
fn describe_check(check: &Check) -> Option<String> {
    let Check {
        rule,
        code,
        measured,
        limit,
        detail,
        ..
    } = check;
    if measured.is_empty() && limit.is_empty() {
        return (!detail.is_empty()).then(|| sanitize(detail).into_owned());
    }
    let passed = check.verdict() == Verdict::Passed;
    match (code.as_str(), limit.as_str()) {
        // These checks count a record that exists as 1.
        ("not_found" | "service_unknown", "1") | ("already_exists", "0") => None,
        ("no_eligible_peer", _) if passed => None,
        _ => Some(humanize_durations(
            &Figures {
                code,
                rule,
                passed,
                measured,
                limit,
            }
            .describe(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_shown_only_if_they_add_to_the_title() {
        use Verdict::{Failed, Passed};
        for (code, verdict, measured, limit, shown) in [
            ("not_found", Failed, "0", "1", None),
            ("already_exists", Failed, "1", "0", None),
            ("no_eligible_peer", Passed, "4", "1", None),
            (
                "no_eligible_peer",
                Failed,
                "0",
                "1",
                Some("0 eligible peers, minimum 1"),
            ),
            ("active_peers_low", Failed, "0", "1", Some("0 active peers, minimum 1")),
            ("resource_exhausted", Passed, "1 peers", "10", Some("1 peer, limit 10")),
            ("peer_draining", Passed, "active", "not draining", Some("active")),
            ("scope_missing", Failed, "read", "admin", Some("read, needs admin")),
        ] {
            let check = Check {
                code: code.into(),
                verdict: verdict.into(),
                measured: measured.into(),
                limit: limit.into(),
                ..Check::default()
            };
            assert_eq!(describe_check(&check).as_deref(), shown, "{check:?}");
        }
    }

    #[test]
    fn each_check_is_one_escaped_line() {
        let check = |verdict: Verdict, measured: &str, detail: &str| Check {
            rule: "the peer\nexists".into(),
            code: "peer_owns_shards".into(),
            verdict: verdict.into(),
            measured: measured.into(),
            limit: if measured.is_empty() { "" } else { "1" }.into(),
            detail: detail.into(),
        };
        let preview = Preview {
            checks: vec![
                check(Verdict::Passed, "1", ""),
                check(Verdict::Failed, "0\u{1b}[2J", ""),
                check(Verdict::NotMade, "", "a check before it failed"),
                check(Verdict::Passed, "", ""),
            ],
            confirm: "edge-1".into(),
            ..Preview::default()
        };
        assert_eq!(
            render(
                &preview,
                DisplayOptions {
                    wide: false,
                    colour: false,
                    now: jiff::Timestamp::UNIX_EPOCH,
                    width: None,
                }
            ),
            "checks:\n  passed   the peer\\nexists: 1 shard, limit 1\n  FAILED   the peer\\nexists: 0\\u{1b}[2J, limit 1\n  \
             skipped  the peer\\nexists: a check before it failed\n  passed   the peer\\nexists\nit has to be confirmed: \
             --confirm edge-1\n"
        );
    }
}
