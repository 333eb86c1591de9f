//! Filter flags that `mesh audit list` and `mesh audit tail` share.

use proto::v1::audit_record::Outcome;

use crate::{app::App, failure::Failure, filters};

/// Filters for audit records.
#[derive(Debug, clap::Args)]
pub struct AuditFilter {
    /// Only actions that this subject performed or requested
    #[arg(long, value_name = "SUBJECT", default_value = "", hide_default_value = true)]
    pub actor: String,
    /// Only actions on this record: peer/p1, or p1
    #[arg(long, value_name = "KIND/ID", default_value = "", hide_default_value = true)]
    pub target: String,
    /// Only this action, such as peers.drain
    #[arg(long, value_name = "ACTION", default_value = "", hide_default_value = true)]
    pub action: String,
    /// Only this outcome: applied, rejected, replayed or staged
    #[arg(long, value_name = "OUTCOME", value_parser = outcome)]
    pub outcome: Option<Outcome>,
    /// Only actions under this ticket
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    pub ticket: String,
}

impl AuditFilter {
    /// Notes the filters that are likely to match nothing.
    pub fn note_likely_mistakes(&self, app: &mut App<'_>) -> Result<(), Failure> {
        filters::note_case(app, "--actor", &self.actor)?;
        filters::note_target(app, &self.target)?;
        filters::note_action(app, &self.action)
    }
}

fn outcome(text: &str) -> Result<Outcome, String> {
    match Outcome::from_str_name(&text.to_ascii_uppercase()) {
        Some(outcome) if outcome != Outcome::Unspecified => Ok(outcome),
        _ => Err("write applied, rejected, replayed or staged".to_owned()),
    }
}
