//! `mesh auth revoke`

use proto::v1::RevokeCredentialsRequest;

use crate::{app::App, failure::Failure, mutation::MutationArgs, output::sanitize, prompt, values};

/// Arguments of `mesh auth revoke`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The subject, exactly as `mesh audit list` shows the actor
    #[arg(value_parser = values::words)]
    subject: String,
    /// Revoke only credentials issued before this time: 2026-01-31T12:00:00Z, or 2h for two hours ago [default: now]
    #[arg(long, value_name = "TIME", value_parser = values::moment)]
    not_before: Option<prost_types::Timestamp>,
    /// The subject again; required to revoke your own credential
    #[arg(long, value_name = "SUBJECT")]
    confirm: Option<String>,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let question = format!(
        "Revoke the tokens, certificates and sessions of {}?",
        sanitize(&args.subject)
    );
    let is_confirmed = args.mutation.yes || args.mutation.dry_run || args.confirm.is_some();
    prompt::confirm(app, is_confirmed, &question).await?;
    let mut request = RevokeCredentialsRequest {
        subject: args.subject,
        not_before: args.not_before,
        confirm: args.confirm.unwrap_or_default(),
        ..RevokeCredentialsRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let response = client.revoke_credentials(request).await?;
    super::show(app, &response, args.mutation.dry_run, "revoked")
}
