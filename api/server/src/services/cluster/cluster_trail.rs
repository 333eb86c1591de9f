//! A cluster's own trail. It stands in for the audit trail and for approvals while the cluster cannot write to the mesh.

use proto::{methods::Scope, v1};
use raft::TrailEntry;
use statemachine::{
    Origin, Position, Stamp,
    cluster::{Command, FenceCause, Note, NoteKind},
    protection,
    record::Approvers,
};
use tokio::time::Instant;
use tonic::Response;

use crate::{
    Error,
    call::Call,
    read::{
        cursor::{Cursor, Filter},
        history::ReadCancellation,
        paging::Page,
    },
    services::{Api, ServiceRequest},
    wire::convert,
};

/// The actor of entries that no caller caused.
const SYSTEM: &str = "system:cluster";

impl Api {
    /// Records a call in this cluster's trail. Only a [`NoteKind::NodeReport`] may be written on a follower.
    pub(in crate::services) async fn write_note(
        &self,
        call: &Call,
        kind: NoteKind,
        origin: &Origin,
        target: &str,
        deadline: Instant,
    ) -> Result<(), raft::Error> {
        let command = Command::Note {
            stamp: Stamp::default(),
            note: Note::new(kind, origin, &call.method.action, target),
        };
        match kind == NoteKind::NodeReport {
            true => self
                .core
                .handle
                .propose_cluster_anywhere(command, deadline)
                .await
                .map(drop),
            false => self.core.handle.propose_cluster(command, deadline).await.map(drop),
        }
    }

    /// Returns true if too few other admins have made this request.
    pub(in crate::services) fn lacks_endorsements(&self, call: &Call, target: &str) -> bool {
        let (view, actor) = (self.core.handle.view(), self.core.origin(call, "", "").actor);
        let endorsed = view
            .state()
            .check_endorsed(&call.method.action, target, &actor, self.core.clock.wall_ms());
        endorsed.is_err()
    }

    /// Applies the action's approval rule. If too few admins have made this request, records the caller's endorsement.
    ///
    /// # Errors
    /// `second_person_needed`, or `scope_missing` if a rule applies and the caller is not an admin.
    pub(in crate::services) async fn require_endorsements(
        &self,
        call: &Call,
        origin: &Origin,
        target: &str,
    ) -> Result<(), Error> {
        let (action, view) = (
            &call.method.action,
            self.core.handle.confirm_leadership(call.deadline).await?,
        );
        if protection::endorsers(&view.state().mesh, action) == Approvers::None {
            return Ok(());
        }
        call.principal.require(Scope::Admin)?;
        let endorsed = view
            .state()
            .check_endorsed(action, target, &origin.actor, self.core.clock.wall_ms());
        if endorsed.is_err() {
            self.write_note(call, NoteKind::Endorsement, origin, target, call.deadline)
                .await?;
        }
        Ok(endorsed?)
    }

    pub(in crate::services) async fn cluster_trail_page(
        &self,
        rpc: ServiceRequest<v1::ListClusterTrailRequest>,
    ) -> Result<Response<v1::ListClusterTrailResponse>, Error> {
        let (call, v1::ListClusterTrailRequest { limit, cursor }) = (&rpc.call, &rpc.message);
        let filter = Filter::new("ListClusterTrail", &[self.core.cluster.as_str()]);
        // The trail outlives a reseed, so its cursors name no position in the mesh's history.
        let after = match cursor.is_empty() {
            true => Ok(0),
            false => Cursor::decode(cursor, self.core.mesh(), filter)?.last.parse(),
        };
        let after = after.map_err(|_| Error::invalid("cursor", "not a cursor of this list"))?;
        let page = Page::begin(&self.core.pager, self.view(&rpc).await?, *limit, "", filter)?;
        let (view, max) = (page.view.clone(), page.limit.saturating_add(1));
        let read = move |_: &ReadCancellation| Ok(view.cluster_trail(after, max)?);
        let entries = self.core.history.read(&call.request_id, call.deadline, read).await?;
        let (items, last) = page.take_items(entries.into_iter().map(entry), |last| last.sequence.to_string());
        let next = last.map(|last| Cursor {
            position: Position::default(),
            last,
        });
        let mesh = &page.view.state().mesh;
        let response = v1::ListClusterTrailResponse {
            items,
            next_cursor: next
                .map(|next| next.encode(self.core.mesh(), filter))
                .unwrap_or_default(),
            revision: page.revision().0,
            epoch: mesh.epoch().0,
            version_vector: convert::version_vector(mesh),
            cluster: self.core.cluster.to_string(),
        };
        Ok(self.respond_at(page.revision(), response))
    }
}

fn entry(stored: TrailEntry) -> v1::ClusterTrailEntry {
    let build = |stamp: &Stamp, actor: &str, action: &str, target: String, reason: &str| v1::ClusterTrailEntry {
        sequence: stored.sequence,
        time: Some(convert::time(stamp.wall_ms)),
        actor: actor.to_owned(),
        action: action.to_owned(),
        target,
        reason: reason.to_owned(),
        ticket: String::new(),
    };
    let member = |node| format!("member/{node}");
    let alarm = |node, name| format!("alarm/{node}/{name}");
    let epoch = |epoch| format!("epoch/{epoch}");
    match &stored.command {
        Command::DescribeNode { stamp, node, facts, .. } => {
            build(stamp, SYSTEM, "node.started", member(node), &facts.version)
        }
        Command::RemoveNode {
            stamp,
            node,
            actor,
            reason,
        } => build(stamp, actor, "node.removed", member(node), reason),
        Command::InviteNode {
            stamp,
            node,
            actor,
            reason,
            ..
        } => build(stamp, actor, "node.invited", member(node), reason),
        Command::MarkReadOnly {
            stamp,
            node,
            actor,
            reason,
        } => build(stamp, actor, "node.marked_read_only", member(node), reason),
        Command::AdmitNode { stamp, node, .. } => build(stamp, SYSTEM, "node.admitted", member(node), ""),
        Command::RecordKey { stamp, node, .. } => build(stamp, SYSTEM, "node.key_recorded", member(node), ""),
        Command::RaiseAlarm {
            stamp,
            node,
            kind,
            detail,
        } => build(stamp, SYSTEM, "alarm.raised", alarm(node, kind.as_str()), detail),
        Command::ClearAlarm {
            stamp,
            node,
            kind,
            actor,
            reason,
        } => build(stamp, actor, "alarm.cleared", alarm(node, kind.as_str()), reason),
        Command::Fence { stamp, term, cause } => {
            build(stamp, SYSTEM, "cluster.fenced", epoch(term.epoch), &fence_reason(cause))
        }
        Command::Unfence { stamp, term } => build(stamp, SYSTEM, "cluster.unfenced", epoch(term.epoch), ""),
        Command::Vote {
            stamp,
            epoch: voted,
            candidate,
        } => build(
            stamp,
            SYSTEM,
            "cluster.voted",
            epoch(*voted),
            &format!("for {candidate}"),
        ),
        Command::Note { stamp, note } => v1::ClusterTrailEntry {
            ticket: note.ticket.clone(),
            ..build(stamp, &note.actor, &action_of(note), note.target.clone(), &note.reason)
        },
    }
}

fn fence_reason(cause: &FenceCause) -> String {
    match cause {
        FenceCause::Superseded { by } => format!("superseded by {by}"),
        FenceCause::Recovered => "recovered or restored".to_owned(),
        FenceCause::RolledBack => "its disks were rolled back".to_owned(),
    }
}

fn action_of(note: &Note) -> String {
    match note.kind {
        NoteKind::Endorsement => format!("{}:endorsed", note.action),
        NoteKind::Change | NoteKind::NodeReport | NoteKind::Refusals | NoteKind::Takeover => note.action.clone(),
    }
}
