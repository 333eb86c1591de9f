//! `mesh auth revoke-sessions`

use proto::v1::RevokeSessionsRequest;

use crate::{
    app::App,
    failure::Failure,
    output::{Format, json},
};

/// Arguments of `mesh auth revoke-sessions`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The principal whose sessions end; ending another principal's requires mesh.admin [default: your own]
    #[arg(default_value = "", hide_default_value = true, value_parser = crate::values::words)]
    principal: String,
    /// Reason, recorded in the audit trail
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true, value_parser = crate::values::words)]
    reason: String,
    /// Change ticket, recorded in the audit trail
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true, value_parser = crate::values::words)]
    ticket: String,
}

/// Ends the sessions on all nodes.
pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let Args {
        principal,
        reason,
        ticket,
    } = args;
    let request = RevokeSessionsRequest {
        principal,
        reason,
        ticket,
    };
    let response = app.client()?.revoke_sessions(request).await?.message;
    let text = match app.format() {
        Format::Json => json::pretty(&response)?,
        Format::Jsonl => json::line(&response)?,
        Format::Yaml => json::yaml(&response)?,
        Format::Name | Format::Table | Format::Wide => match response.ended {
            1 => "1 session ended\n".to_owned(),
            ended => format!("{ended} sessions ended\n"),
        },
    };
    Ok(app.print(&text)?)
}
