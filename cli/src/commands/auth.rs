//! `mesh auth …`

mod can_i;
mod lift;
mod revocations;
mod revoke;
mod revoke_sessions;

use api_client::Answer;
use clap::Subcommand;
use proto::v1::Revocation;

use crate::{
    app::App,
    failure::Failure,
    listing, mutation,
    output::{sanitize, time},
    preview,
};

/// Subcommands of `mesh auth`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Check if you may perform an action (exit 1 if not), or list all actions with --list
    #[command(name = "can-i")]
    CanI(can_i::Args),
    /// Revoke a subject's tokens, client certificates and sessions; later ones work (asks)
    Revoke(revoke::Args),
    /// List the subjects whose older credentials are revoked
    Revocations(revocations::Args),
    /// Lift a revocation: the subject's unexpired tokens and certificates work again (asks)
    Lift(lift::Args),
    /// End all browser sessions of a principal, on all nodes
    #[command(name = "revoke-sessions")]
    RevokeSessions(revoke_sessions::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::CanI(args) => can_i::run(app, args).await,
        Verb::Revoke(args) => revoke::run(app, args).await,
        Verb::Revocations(args) => revocations::run(app, args).await,
        Verb::Lift(args) => lift::run(app, args).await,
        Verb::RevokeSessions(args) => revoke_sessions::run(app, args).await,
    }
}

/// Shows the result of revoking or lifting. `verdict` is the new state of the credentials.
fn show(app: &mut App<'_>, response: &Answer<Revocation>, dry_run: bool, verdict: &str) -> Result<(), Failure> {
    let Answer { message, meta } = response;
    if !app.format().is_table() {
        let is_shown = dry_run && preview::try_print_document(app, message, meta)?;
        return if is_shown {
            Ok(())
        } else {
            listing::show_record(app, message)
        };
    }
    let (subject, not_before) = (sanitize(&message.subject), time::rfc3339(message.not_before.as_ref()));
    let credentials = format!("credentials of {subject} issued before {not_before}");
    if dry_run {
        app.print_line(&format!(
            "{credentials} would be {verdict} (dry run, nothing was changed)"
        ))?;
        return mutation::finish_dry_run(app, meta);
    }
    Ok(app.print_line(&format!("{credentials} are {verdict}"))?)
}
