//! Rejections that were added with feature level 6.
//!
//! This section is released: do not add, remove or reorder entries or fields.

macro_rules! level_6 {
    ($($earlier:tt)*) => { rejections! { $($earlier)*
        /// A joining process contradicts the request rules of its namespace.
        RulesContradicted {
            /// The namespace.
            namespace: NamespaceId,
            /// The flag of the list, such as `--key`.
            flag: String,
            /// The process's list.
            own: Vec<String>,
            /// The namespace's list.
            declared: Vec<String>,
        } => {
            code: "request_rules_differ",
            detail: format!(
                "cannot join: the process has `{}`, but namespace `{namespace}` declares `{}`",
                describe(flag, own),
                describe(flag, declared)
            ),
            hint: format!("start the process without {flag}, so that it uses the namespace's rules"),
            measure: (describe(flag, own), describe(flag, declared)),
        }

        /// A process joins again, although the key rules that it may have taken from its namespace are gone.
        KeyRulesOutdated {
            /// The namespace.
            namespace: NamespaceId,
        } => {
            code: "request_rules_differ",
            detail: format!(
                "cannot join again: the key rules of namespace `{namespace}` were replaced while this process was away"
            ),
            hint: "restart the process, so that it reads the new rules",
            measure: ("the former key rules", "the present key rules"),
        }

        /// Live peers may find keys by rules that the new ones do not begin with.
        KeyRulesInUse {
            /// The namespace.
            namespace: NamespaceId,
            /// The first such peer.
            peer: PeerId,
            /// The key rules that it may use.
            keys: Vec<String>,
            /// The number of such peers.
            peers: u64,
        } => {
            code: "key_rules_in_use",
            detail: format!(
                "cannot change the key rules of namespace `{namespace}`: peer `{peer}` runs with `{}`, and the new rules \
                 do not begin with that, so a key could get two owners",
                describe("--key", keys)
            ),
            hint: format!(
                "keep the present rules first, and append the new ones. Or stop every process with other rules ({peers} now), \
                 wait until `mesh peers list` shows none of them alive or suspect, repeat this change, and start them without --key"
            ),
            measure: (format!("{peers} live with other key rules"), 0),
        }

        /// The mesh does not know the key rules of some live peers, and the requester has not vouched for them.
        KeyRulesUnknown {
            /// The namespace.
            namespace: NamespaceId,
            /// The first such peer.
            peer: PeerId,
            /// The number of such peers.
            peers: u64,
        } => {
            code: "confirmation_required",
            detail: format!(
                "cannot check the new key rules of namespace `{namespace}`: live peer `{peer}` has not reported its own, \
                 as older agents and programs with an SDK do not. If it finds keys in another way, a key gets two owners"
            ),
            hint: format!(
                "make sure that every such peer ({peers} now) finds keys as the new rules do, then repeat the change with \
                 `\"confirm\": \"{namespace}\"` (`--confirm {namespace}`)"
            ),
            measure: ("no confirmation", format!("confirm: {namespace}")),
        }

        /// The action needs a change ticket, and the request has none of the required pattern.
        TicketRequired {
            /// The request's action.
            action: String,
            /// The request's ticket; may be empty.
            ticket: String,
            /// The setting `tickets.pattern`.
            pattern: String,
            /// A ticket that matches.
            example: String,
        } => {
            code: "ticket_required",
            detail: if ticket.is_empty() {
                format!("cannot run `{action}` without a change ticket of the form `{pattern}`")
            } else {
                format!("cannot run `{action}`: the ticket `{ticket}` does not have the form `{pattern}`")
            },
            hint: format!(
                "pass the change's ticket, as in `--ticket {example}`, in the field `ticket` or in the header `Mesh-Ticket`"
            ),
            measure: (if ticket.is_empty() { "no ticket" } else { ticket.as_str() }, pattern),
        }
    } };
}
