//! `peers.drain_many`

use std::collections::BTreeSet;

use super::drain_peer::{check_active_left, check_deadline, operation_options, prune_operations};
use crate::{
    DrainPeers, Effects, Event, Handler, MeshState, OperationId, PeerId, Record, Rejection, Rule, View, check,
    handlers::{check_operations_limit, preview_paused_and_disabled},
    plan::drain_peers::{self, MatchedPeers},
    record::{
        Kind, Meta, Operation, OperationKind, OperationOptions, OperationState, Peer, SelectedPeer, SelectedState,
        Selection,
    },
    selector::Selector,
};

/// Maximum length of the selector, in bytes. It is stored in the operation's record.
pub const SELECTOR_BYTES_MAX: usize = 512;

impl DrainPeers {
    fn parse_and_check(&self, mesh: &MeshState) -> Result<Selector, Rejection> {
        if self.selector.trim().is_empty() {
            let why = "name the peers by their labels: an empty selector would select every peer of the mesh";
            return Err(Rejection::invalid("selector", why));
        }
        if self.selector.len() > SELECTOR_BYTES_MAX {
            let why = format!(
                "{} bytes are over the limit of {SELECTOR_BYTES_MAX}",
                self.selector.len()
            );
            return Err(Rejection::invalid("selector", why));
        }
        let max = mesh.settings().drain_at_once_max;
        if !(1..=max).contains(&u64::from(self.at_once)) {
            let why = format!("{} is not within 1 to {max} (`limits.drain_at_once`)", self.at_once);
            return Err(Rejection::invalid("atOnce", why));
        }
        check_deadline(self.deadline_ms)?;
        Selector::parse(&self.selector, mesh.feature_level())
    }

    fn check_choice(&self, view: &View<'_>, choice: &MatchedPeers) -> Result<(), Rejection> {
        let selected = choice.peers.len() as u64;
        view.check(check::SOMETHING_SELECTED, selected, 1, selected > 0, || {
            Rejection::NothingSelected {
                selector: self.selector.clone(),
                set_aside: choice.skipped,
            }
        })?;
        let limit = view.mesh.settings().drain_peers_max;
        view.check(check::SELECTION_BELOW_LIMIT, selected, limit, selected <= limit, || {
            Rejection::SelectionTooLarge { selected, limit }
        })?;
        if self.expected.is_empty() {
            return Ok(());
        }
        let same = self.expected == choice.peers;
        let expected = self.expected.len() as u64;
        view.check(check::SELECTION_AS_EXPECTED, selected, expected, same, || {
            let differs =
                |ids: &[PeerId], others: &[PeerId]| ids.iter().find(|id| !others.contains(id)).map(ToString::to_string);
            let first = differs(&choice.peers, &self.expected).or_else(|| differs(&self.expected, &choice.peers));
            Rejection::SelectionChanged {
                selected,
                expected,
                first: first.unwrap_or_default(),
            }
        })
    }
}

impl Handler for DrainPeers {
    fn action(&self) -> &'static str {
        if self.forced {
            "peers.drain_many_forced"
        } else {
            "peers.drain_many"
        }
    }

    fn target(&self) -> Option<(Kind, String)> {
        None
    }

    fn audit_target(&self) -> String {
        let mut subject = format!("peers/{}", self.selector);
        subject.truncate(subject.floor_char_boundary(SELECTOR_BYTES_MAX));
        subject
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::FIELDS_VALID,
            check::SOMETHING_SELECTED,
            check::SELECTION_BELOW_LIMIT,
            check::SELECTION_AS_EXPECTED,
            check::OPERATIONS_BELOW_LIMIT,
            check::ACTIVE_PEERS_LEFT,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        self.drain_among(view, |_| true)
    }
}

impl DrainPeers {
    /// Begins to drain the candidates that the selector matches.
    pub(in crate::handlers) fn drain_among(
        &self,
        view: &View<'_>,
        is_candidate: impl Fn(&Peer) -> bool,
    ) -> Result<Effects, Rejection> {
        let selector = self.parse_and_check(view.mesh);
        view.check_result(check::FIELDS_VALID, selector.as_ref().map(|_| ()).map_err(Clone::clone))?;
        let choice = drain_peers::match_peers(view.mesh, &selector?, is_candidate);
        self.check_choice(view, &choice)?;
        check_operations_limit(view, choice.peers.first())?;
        if !self.forced {
            let draining: BTreeSet<&PeerId> = choice.peers.iter().collect();
            check_active_left(view, &draining, drain_peers::active_peers_min(view.mesh))?;
            preview_paused_and_disabled(view, draining);
        }
        let operation = self.new_operation(view, choice.peers);
        Ok(prune_operations(view, 1)
            .event(Event::OperationStarted(operation.id.clone()))
            .put(Record::Operation(operation.into())))
    }

    fn new_operation(&self, view: &View<'_>, peers: Vec<PeerId>) -> Operation {
        let waiting = |peer| SelectedPeer {
            peer,
            state: SelectedState::Waiting,
            operation: None,
        };
        let total = peers.len();
        let selection = Selection {
            selector: self.selector.clone(),
            at_once: self.at_once,
            round: 0,
            peers: peers.into_iter().map(waiting).collect(),
        };
        Operation {
            id: OperationId::at(view.position),
            kind: OperationKind::DrainPeers(selection.into()),
            state: OperationState::Running,
            steps: drain_peers::steps(total, self.at_once),
            done: 0,
            total: u32::try_from(total).unwrap_or(u32::MAX),
            detail: "waits for the leader's controller to begin".to_owned(),
            actor: view.origin.actor.clone(),
            reason: view.origin.reason.clone(),
            ticket: view.origin.ticket.clone(),
            finished_wall_ms: None,
            meta: Meta::default(),
            terms: OperationOptions {
                waiting_since_wall_ms: Some(view.stamp.wall_ms),
                ..operation_options(view, self.deadline_ms, self.forced)
            },
        }
    }
}
