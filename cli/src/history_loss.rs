//! Confirms and reports changes that permanently delete history and audit.

use std::future::Future;

use api_client::Answer;
use proto::v1::{Config, HistoryLoss};

use crate::{
    app::App,
    failure::Failure,
    mutation::MutationArgs,
    output::{Format, config::format_with_unit, format_count, time::rfc3339},
    prompt,
};

/// The settings by which the mesh deletes history, whether or not an archive has it.
pub const DELETING_SETTINGS: [&str; 2] = ["retention.history", "retention.history_revisions"];

/// Describes the history that is deleted: `412 revisions of history and audit (1 to 412, made from … to …)`.
pub fn describe(loss: &HistoryLoss) -> String {
    let (first, last) = (loss.first_revision, loss.last_revision);
    let revisions = format_count(loss.revisions, "revision");
    let when = match (&loss.first_at, &loss.last_at) {
        (Some(_), Some(_)) => {
            let (from, to) = (rfc3339(loss.first_at.as_ref()), rfc3339(loss.last_at.as_ref()));
            format!(", made from {from} to {to}")
        }
        _ => String::new(),
    };
    format!("{revisions} of history and audit ({first} to {last}{when})")
}

/// Prompts if `preview`, a dry run of the change, shows that history would be deleted.
pub async fn confirm(
    app: &mut App<'_>,
    args: &MutationArgs,
    preview: impl Future<Output = api_client::Result<Answer<Config>>>,
) -> Result<(), Failure> {
    if args.yes || args.dry_run {
        return Ok(());
    }
    let config = match preview.await {
        Ok(response) => response.message,
        // The real request is rejected for the same reason, and is then audited and reported.
        Err(error) if error.is_remote() && !error.retryable() => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    match warning(&config) {
        Some(warning) => prompt::confirm(app, false, &format!("{warning}. Continue?")).await,
        None => Ok(()),
    }
}

/// Names the retention and the history that it deletes, if the response to a change of settings has a loss.
pub fn warning(config: &Config) -> Option<String> {
    let loss = describe(config.history_loss.as_ref()?);
    Some(format!("{} permanently deletes {loss}", describe_retention(config)))
}

/// Lists the history retention settings with their units, which exposes a number given in the wrong unit.
fn describe_retention(config: &Config) -> String {
    let settings = config.items.iter().filter(|setting| setting.value > 0);
    let settings = settings.filter(|setting| DELETING_SETTINGS.contains(&setting.name.as_str()));
    let settings: Vec<String> = settings.map(format_with_unit).collect();
    match settings.is_empty() {
        true => "This".to_owned(),
        false => settings.join(" with "),
    }
}

/// Prints the deleted history in table formats.
pub fn print(app: &mut App<'_>, args: &MutationArgs, loss: Option<&HistoryLoss>) -> Result<(), Failure> {
    if let Some(loss) = loss
        && matches!(app.format(), Format::Table | Format::Wide)
    {
        let deletes = if args.dry_run { "would delete" } else { "deletes" };
        app.print_line(&format!("it {deletes} {} permanently", describe(loss)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_names_revisions_and_times() {
        let at = |seconds| Some(prost_types::Timestamp { seconds, nanos: 0 });
        let loss = HistoryLoss {
            revisions: 12,
            first_revision: 3,
            last_revision: 14,
            first_at: at(0),
            last_at: at(3_600),
        };
        assert_eq!(
            describe(&loss),
            "12 revisions of history and audit (3 to 14, made from 1970-01-01T00:00:00Z to 1970-01-01T01:00:00Z)"
        );
        let unread = HistoryLoss {
            revisions: 1,
            last_revision: 3,
            first_at: None,
            ..loss
        };
        assert_eq!(describe(&unread), "1 revision of history and audit (3 to 3)");
    }
}
