//! `audit.refusals`: requests that were refused before they became commands.

use crate::{Effects, Event, Handler, RecordRefusals, Rejection, View, record::Kind};

/// Maximum number of refusals per command.
pub const REFUSALS_MAX: usize = 256;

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
