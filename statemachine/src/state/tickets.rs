//! Decides if a request needs a change ticket, and if it has one.

use statemachine_rules::ticket::Pattern;

use super::{MeshState, protection};
use crate::{Rejection, record::TicketRule};

impl MeshState {
    /// Returns the ticket rule, if any action needs a ticket.
    #[must_use]
    pub fn ticket_rule(&self) -> Option<&TicketRule> {
        let rule = &self.config()?.tickets;
        (!rule.actions.is_empty()).then_some(rule)
    }

    /// Returns the ticket rule, if it covers an action or one of the others that the request counts as.
    pub(crate) fn ticket_rule_for(&self, action: &str, also: &[&str]) -> Option<&TicketRule> {
        let rule = self.ticket_rule()?;
        let actions = also.iter().copied().chain([action]);
        let mut covering = actions.flat_map(|action| protection::covering_rules(action, self.feature_level()));
        covering.any(|name| rule.actions.contains(name)).then_some(rule)
    }

    /// Checks the ticket of a request that does not pass through apply first.
    ///
    /// # Errors
    /// [`Rejection::TicketRequired`] if the action, or one in `also`, needs a ticket that the request lacks.
    pub fn check_ticket(&self, action: &str, also: &[&str], ticket: &str) -> Result<(), Rejection> {
        let rule = self.ticket_rule_for(action, also);
        rule.map_or(Ok(()), |rule| rule.check(action, ticket))
    }
}

impl TicketRule {
    /// Checks the ticket of an action that this rule covers.
    pub(crate) fn check(&self, action: &str, ticket: &str) -> Result<(), Rejection> {
        // Only valid patterns are stored. Any other would refuse even its own correction, so it demands nothing.
        match Pattern::parse(&self.pattern) {
            Some(pattern) if !pattern.matches(ticket) => Err(Rejection::TicketRequired {
                action: action.to_owned(),
                ticket: ticket.to_owned(),
                pattern: self.pattern.clone(),
                example: pattern.example(),
            }),
            Some(_) | None => Ok(()),
        }
    }
}
