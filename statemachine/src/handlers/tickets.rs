//! The ticket rule: the check that every request passes, and the command that changes the rule.

use std::sync::Arc;

use statemachine_rules::ticket::{PATTERN_BYTES_MAX, Pattern};

use crate::{
    Command, ConfigChange, Effects, Event, Handler, MeshState, Origin, Record, Rejection, Rule, SetConfigWithTickets,
    View, check, protection,
    record::{Approvers, Config, Kind, Meta, TicketRule},
};

// The shortest ticket of any valid pattern fits into a request, so no rule can lock operators out.
const _: () = assert!(PATTERN_BYTES_MAX <= Origin::TICKET_BYTES_MAX);

/// Checks the ticket of a request that has passed its handler's rules with these effects.
///
/// The nodes' background tasks need no ticket. Neither does a change of role: its request was checked before the other
/// cluster was fenced, and a refusal would leave the mesh without an active cluster.
pub(crate) fn check_ticket(view: &View<'_>, command: &Command, effects: &Effects) -> Result<(), Rejection> {
    if view.mesh.ticket_rule().is_none() || view.origin.is_internal() || command.is_role_change() {
        return Ok(());
    }

    let handler = command.handler();
    if *effects == Effects::unchanged() && !handler.is_applied_by_proposer() {
        return Ok(());
    }

    let also = handler.also_counts_as(view.mesh);
    match view.mesh.ticket_rule_for(handler.action(), &also) {
        Some(rule) => view.check_result(check::TICKET_MATCHES, rule.check(handler.action(), &view.origin.ticket)),
        None => Ok(()),
    }
}

impl From<ConfigChange> for Command {
    fn from(change: ConfigChange) -> Self {
        match change {
            ConfigChange::Set(command) => command.into(),
            ConfigChange::SetWithWitness(command) => command.into(),
            ConfigChange::Rollback(command) => command.into(),
        }
    }
}

impl SetConfigWithTickets {
    fn others(&self) -> &dyn Handler {
        match &self.others {
            ConfigChange::Set(command) => command,
            ConfigChange::SetWithWitness(command) => command,
            ConfigChange::Rollback(command) => command,
        }
    }

    fn rule_after(&self, before: &TicketRule) -> TicketRule {
        TicketRule {
            actions: self.actions.as_ref().unwrap_or(&before.actions).clone(),
            pattern: self.pattern.as_ref().unwrap_or(&before.pattern).clone(),
        }
    }
}

impl Handler for SetConfigWithTickets {
    fn action(&self) -> &'static str {
        self.others().action()
    }

    fn target(&self) -> Option<(Kind, String)> {
        self.others().target()
    }

    fn min_feature_level(&self) -> u32 {
        6
    }

    /// A rule covers its own change. Otherwise an admin could lift it, act, and restore it, all without a ticket.
    fn also_counts_as(&self, mesh: &MeshState) -> Vec<&'static str> {
        let mut actions = self.others().also_counts_as(mesh);
        if let Some(before) = mesh.ticket_rule()
            && self.rule_after(before) != *before
        {
            let names = protection::rule_names(mesh.feature_level());
            actions.extend(names.filter(|name| before.actions.contains(*name)));
        }
        actions
    }

    fn approvers(&self, mesh: &MeshState) -> Approvers {
        self.others().approvers(mesh)
    }

    fn rules(&self) -> &'static [&'static Rule] {
        self.others().rules()
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let before = view.mesh.config().ok_or(Rejection::MeshNotInitialized)?;
        let tickets = self.rule_after(&before.tickets);
        if let Err(rejection) = check_rule(&tickets, view.mesh.feature_level()) {
            view.check_result(check::SETTINGS_KNOWN, Err(rejection))?;
        }

        let mut effects = self.others().validate(view)?;
        if tickets == before.tickets {
            return Ok(effects);
        }

        let mut names = take_changed_names(&mut effects);
        let pairs = before.tickets.settings().into_iter().zip(tickets.settings());
        names.extend(
            pairs
                .filter(|(old, new)| old != new)
                .map(|((name, _), _)| name.to_owned()),
        );

        let others = take_config(&mut effects);
        let after = Config {
            tickets,
            rollback_of: match &self.others {
                ConfigChange::Rollback(rollback) => Some(rollback.to),
                ConfigChange::Set(_) | ConfigChange::SetWithWitness(_) => None,
            },
            meta: Meta::default(),
            ..others.as_deref().unwrap_or(before).clone()
        };
        Ok(effects
            .put(Record::Config(after.into()))
            .event(Event::ConfigChanged { names }))
    }
}

/// Removes the new settings from the effects, if there are any.
fn take_config(effects: &mut Effects) -> Option<Arc<Config>> {
    match effects.puts.extract_if(.., |put| put.kind() == Kind::Config).next() {
        Some(Record::Config(config)) => Some(config),
        _ => None,
    }
}

/// Removes the event of changed settings from the effects, and returns the names in it.
fn take_changed_names(effects: &mut Effects) -> Vec<String> {
    let mut events = effects
        .events
        .extract_if(.., |event| matches!(event, Event::ConfigChanged { .. }));
    match events.next() {
        Some(Event::ConfigChanged { names }) => names,
        _ => Vec::new(),
    }
}

fn check_rule(rule: &TicketRule, level: u32) -> Result<(), Rejection> {
    let is_known = |action: &&String| protection::rule_names(level).any(|name| name == *action);
    if let Some(unknown) = rule.actions.iter().find(|action| !is_known(action)) {
        let shown: String = unknown.chars().take(80).flat_map(char::escape_default).collect();
        let known = Vec::from_iter(protection::rule_names(level)).join(", ");
        let why = format!(
            "`{}` cannot name `{shown}`; it takes any of {known}",
            TicketRule::ACTIONS
        );
        return Err(Rejection::invalid("settings", why));
    }

    if Pattern::parse(&rule.pattern).is_none() {
        let why = format!(
            "`{}` takes forms such as `CHG-{{number}},INC-{{number}}`, and no regular expression: at most \
             {PATTERN_BYTES_MAX} bytes of letters, digits, `-_./:#`, `{{number}}`, `{{letters}}` and `{{text}}`",
            TicketRule::PATTERN
        );
        return Err(Rejection::invalid("settings", why));
    }
    Ok(())
}
