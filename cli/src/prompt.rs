//! Confirmation prompts for actions that are hard to undo.

use std::io::Write as _;

use crate::{app::App, failure::Failure};

/// Asks `question` unless `yes` is set. Without a terminal it fails and suggests `--yes`, because consent is never
/// implied.
pub async fn confirm(app: &mut App<'_>, yes: bool, question: &str) -> Result<(), Failure> {
    let hint = "add --yes to confirm, or --dry-run to see what would happen";
    confirm_or_hint(app, yes, question, hint).await
}

/// Does what [`confirm`] does, for a command that has no `--dry-run`.
pub async fn confirm_without_preview(app: &mut App<'_>, yes: bool, question: &str) -> Result<(), Failure> {
    confirm_or_hint(app, yes, question, "add --yes to confirm").await
}

async fn confirm_or_hint(app: &mut App<'_>, yes: bool, question: &str, hint: &str) -> Result<(), Failure> {
    if yes {
        return Ok(());
    }
    if !app.streams.can_prompt {
        return Err(Failure::new(
            "confirmation_required",
            format!("{question} This needs confirmation, but there is no terminal"),
            hint,
        ));
    }
    match ask(app, question).await? {
        true => Ok(()),
        false => Err(Failure::new("declined", "not confirmed; nothing was changed", "")),
    }
}

/// Fails if a question would be asked about a record that does not exist. `lookup` reads the record, and runs only then.
pub async fn require_record<T>(
    app: &App<'_>,
    yes: bool,
    lookup: impl Future<Output = api_client::Result<T>>,
) -> Result<(), Failure> {
    if yes || !app.streams.can_prompt {
        return Ok(());
    }
    match lookup.await {
        Err(error) if error.code() == "not_found" => Err(error.into()),
        // The change may succeed although the read fails, and otherwise reports its own error.
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Asks `question` at the terminal. Returns true only for `y` or `yes`.
pub async fn ask(app: &mut App<'_>, question: &str) -> Result<bool, Failure> {
    write!(app.streams.err, "{question} [y/N] ")?;
    app.streams.err.flush()?;
    // Read on another thread to keep Ctrl-C working.
    let line = tokio::task::spawn_blocking(|| {
        let mut line = String::new();
        std::io::stdin().read_line(&mut line).map(|_| line)
    });
    let line = line.await.map_err(std::io::Error::other)??;
    if !line.ends_with('\n') {
        // Ctrl-D echoes no newline, so print one.
        writeln!(app.streams.err)?;
    }
    Ok(matches!(line.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}
