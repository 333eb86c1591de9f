//! `mesh auth lift`

use proto::v1::LiftRevocationRequest;

use crate::{app::App, failure::Failure, mutation::MutationArgs, output::sanitize, prompt, values};

/// Arguments of `mesh auth lift`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The subject, as `mesh auth revocations` shows it
    #[arg(value_parser = values::words)]
    subject: String,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let question = format!(
        "Accept the revoked tokens and certificates of {} again?",
        sanitize(&args.subject)
    );
    prompt::confirm(app, args.mutation.yes || args.mutation.dry_run, &question).await?;
    let mut request = LiftRevocationRequest {
        subject: args.subject,
        ..LiftRevocationRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let response = client.lift_revocation(request).await?;
    super::show(app, &response, args.mutation.dry_run, "accepted again")
}
