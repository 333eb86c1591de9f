//! `audit.refusals`: requests that were refused before they became commands.

use serde::{Deserialize, Serialize};

use crate::{Effects, Event, Handler, Rejection, View, event::Refusal, record::Kind};

/// Maximum number of refusals per command.
pub const REFUSALS_MAX: usize = 256;

/// Adds a batch of refusals to the audit trail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRefusals {
    /// Each refusal that is recorded.
    pub refusals: Vec<Refusal>,
    /// Number of further refusals that were not recorded.
    pub suppressed: u64,
}

impl Handler for RecordRefusals {
    fn action(&self) -> &'static str {
        "audit.refusals"
    }

    fn target(&self) -> Option<(Kind, String)> {
        None
    }

    fn allows_unproven_requester(&self) -> bool {
        true
    }

    fn validate(&self, _view: &View<'_>) -> Result<Effects, Rejection> {
        if self.refusals.len() > REFUSALS_MAX {
            return Err(Rejection::invalid(
                "refusals",
                format!("at most {REFUSALS_MAX} at a time"),
            ));
        }
        Ok(Effects::default().event(Event::RequestsRefused {
            refusals: self.refusals.clone(),
            suppressed: self.suppressed,
        }))
    }
}
