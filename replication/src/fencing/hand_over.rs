//! The signed hand-over, which reaches the successor through a probe, the witness or an operator's CLI.
//!
//! The signature lets the successor accept the unit without trusting its carrier.

use raft::Error;
use statemachine::record::{Failover, FailoverStep, Voter};
use statemachine::{Event, Outcome, Rejection, Unit};
use tokio::time::Instant;

use super::{Fencing, step_deadline};
use crate::stream::Item;
use crate::wire::fencing::SignedHandOver;

/// Returns the signed message. The prefix separates it from everything else that a node's key signs.
fn signing_input(item: &Item) -> Vec<u8> {
    [
        b"meshkit hand-over v1\n".as_slice(),
        &item.chain.0,
        &item.digest.0,
        &item.unit,
    ]
    .concat()
}

fn is_hand_over(unit: &Unit) -> bool {
    let hands_over = |event: &Event| matches!(event, Event::MeshHandedOver(_));
    matches!(&unit.outcome, Outcome::Applied { events, .. } if events.iter().any(hands_over))
}

pub(crate) fn invalid_hand_over(why: impl ToString) -> Rejection {
    Rejection::InvalidArgument {
        field: "signed".to_owned(),
        why: why.to_string(),
    }
}

impl Fencing {
    /// Signs this cluster's hand-over, if that is the last unit of its history.
    pub fn sign_hand_over(&self) -> Result<Option<(Failover, SignedHandOver)>, Error> {
        let view = self.ctx.raft.view();
        let is_own =
            |failover: &&Failover| failover.step == FailoverStep::HandedOver && failover.from == *self.ctx.cluster_id();
        let Some(failover) = view.state().mesh.failover().filter(is_own) else {
            return Ok(None);
        };
        let revision = view.position().revision;
        let Some(recorded) = view.unit(revision)?.filter(|recorded| is_hand_over(&recorded.unit)) else {
            return Ok(None);
        };
        let item = Item::from(&*recorded);
        let signature = self.host.sign(&signing_input(&item));
        let signature = signature.map_err(|why| Error::unavailable(format!("cannot sign the hand-over: {why}")))?;
        Ok(Some((
            failover.clone(),
            SignedHandOver {
                item,
                revision,
                signature,
            },
        )))
    }

    /// Returns the hand-over to attach to a probe of the successor or the witness.
    pub(super) fn hand_over_for(&self, party: &Voter) -> Option<SignedHandOver> {
        let signed = self
            .sign_hand_over()
            .inspect_err(|error| tracing::warn!(%error, "cannot relay the hand-over"));
        let (failover, signed) = signed.ok()??;
        (!matches!(party, Voter::Cluster(id) if *id != failover.to)).then_some(signed)
    }

    /// Applies a hand-over that came with a probe or its reply. The next probe repeats a failed attempt.
    pub(super) async fn accept_relayed(&self, signed: SignedHandOver) {
        match self.accept_hand_over(signed, step_deadline()).await {
            Ok(Ok(())) => {}
            Ok(Err(rejection)) => tracing::warn!(why = rejection.detail(), "relayed hand-over refused"),
            Err(error) => tracing::debug!(%error, "cannot apply a relayed hand-over yet"),
        }
    }

    /// Verifies and applies a hand-over. One that is already part of this history succeeds without effect.
    pub async fn accept_hand_over(
        &self,
        signed: SignedHandOver,
        deadline: Instant,
    ) -> Result<Result<(), Rejection>, Error> {
        let unit = match self.verify_hand_over(&signed) {
            Ok(unit) => unit,
            Err(why) => return Ok(Err(invalid_hand_over(why))),
        };
        let is_applied = || self.ctx.raft.view().state().mesh.contains(unit.position);
        if is_applied() {
            return Ok(Ok(()));
        }
        let level = self.ctx.raft.view().state().mesh.feature_level();
        match self.stream.apply_units(vec![signed.item], level, deadline).await {
            // The stream may have delivered the same unit first.
            Err(why) if !is_applied() => Err(Error::unavailable(format!("cannot apply the hand-over: {why}"))),
            Ok(()) | Err(_) => Ok(Ok(())),
        }
    }

    fn verify_hand_over(&self, signed: &SignedHandOver) -> Result<Unit, String> {
        let signer = self.host.verify(&signing_input(&signed.item), &signed.signature)?;
        let unit = Unit::decode(&signed.item.unit).map_err(|error| error.to_string())?;
        let view = self.ctx.raft.view();
        let mesh = &view.state().mesh;
        if !is_hand_over(&unit) {
            return Err("the unit is not a hand-over".to_owned());
        }
        if !mesh.contains(unit.position) && unit.parent != mesh.position() {
            return Err(format!(
                "the hand-over follows {}, and this cluster is at {}",
                unit.parent,
                mesh.position()
            ));
        }
        let parent = mesh
            .timelines()
            .iter()
            .rfind(|timeline| timeline.id == unit.parent.timeline);
        if parent.is_none_or(|timeline| timeline.cluster != signer) {
            return Err(format!(
                "it is signed by cluster `{signer}`, which was not the active one"
            ));
        }
        Ok(unit)
    }
}
