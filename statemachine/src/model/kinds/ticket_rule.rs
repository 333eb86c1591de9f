//! The settings `tickets.actions` and `tickets.pattern`, which are text and not numbers.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use statemachine_rules::ticket;

/// The actions that need a change ticket, and the form of that ticket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketRule {
    /// Names of approval rules, without `approvals.`. Each covers the same requests here as it does there.
    pub actions: BTreeSet<String>,
    /// A valid [`ticket::Pattern`].
    pub pattern: String,
}

impl Default for TicketRule {
    fn default() -> Self {
        Self {
            actions: BTreeSet::new(),
            pattern: ticket::ANY.to_owned(),
        }
    }
}

impl TicketRule {
    /// The name of the setting [`TicketRule::actions`].
    pub const ACTIONS: &str = "tickets.actions";
    /// The name of the setting [`TicketRule::pattern`].
    pub const PATTERN: &str = "tickets.pattern";
    /// The value of [`TicketRule::ACTIONS`] if no action needs a ticket.
    pub const NO_ACTIONS: &str = "none";

    /// Returns the names of both settings, with their values as users write them.
    #[must_use]
    pub fn settings(&self) -> [(&'static str, String); 2] {
        let mut actions = Vec::from_iter(self.actions.iter().map(String::as_str)).join(",");
        if actions.is_empty() {
            actions.push_str(Self::NO_ACTIONS);
        }
        [(Self::ACTIONS, actions), (Self::PATTERN, self.pattern.clone())]
    }
}
