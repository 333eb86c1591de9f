//! Names the request that a move waits for: to the log with its path, and to the mesh without.

use std::{io::Write as _, time::Duration};

use api_client::peer::{Blocker, Shard};
use http::request::Parts;
use statemachine_rules::range::format_hash;

use super::{Custody, GateId, SLOW, WorkKind};
use crate::key::Secrecy;

/// The start of a request's method and path, without its key. It needs no allocation.
#[derive(Clone, Copy)]
pub(crate) struct Label([u8; 64]);

impl Label {
    pub const BLANK: Self = Self([b' '; _]);

    pub fn of(head: &Parts, secrecy: Secrecy<'_>, key: Option<&[u8]>) -> Self {
        let mut label = Self::BLANK;
        let mut rest = &mut label.0[..];
        let mut parts = [head.method.as_str(), " "]
            .into_iter()
            .chain(secrecy.without_keys(head.uri.path(), key));
        parts.try_for_each(|part| rest.write_all(part.as_bytes())).ok();
        label
    }
}

impl Custody {
    /// Looks up the work that a gate waits for.
    pub(super) fn note_blocker(&self, gate: GateId) {
        let found = self.apply(|machine, now| {
            let work = machine.awaited_work(now, gate)?;
            Some((work.hash, work.shard, work.kind, work.age, work.cut_handle.label))
        });
        let Some((hash, shard, kind, age, label)) = found else {
            self.blockers.lock().remove(&gate);
            return;
        };
        let noun = match kind {
            WorkKind::Request => "a request",
            WorkKind::PossibleStream => "a response that may be endless",
            WorkKind::Stream | WorkKind::NamedStream => "a stream",
        };
        let key_hash = hash.map(format_hash);
        let key = key_hash.as_ref().map(|hash| format!(" for the key with hash {hash}"));
        let detail = format!("{noun}{} is still running", key.unwrap_or_default());
        self.blockers.lock().insert(gate, (age, detail));
        if age >= SLOW && self.blocker_lines.admit().is_some() {
            let request = String::from_utf8_lossy(label.0.trim_ascii_end());
            tracing::info!(
                shard,
                ?request,
                key_hash,
                age_ms = age.as_millis(),
                "a move waits for {noun}"
            );
        }
    }

    /// Returns the reason why a shard has not left yet.
    pub fn blocker(&self, shard: &Shard) -> Option<Blocker> {
        let (gate, closed_at) = self.machine.lock().gate_over(&self.keys_of(shard)?)?;
        let detail = self.blockers.lock().get(&gate).map(|(_, detail)| detail.clone());
        Some(Blocker {
            detail: detail.unwrap_or_else(|| "the service is settling, saving or restarting".to_owned()),
            holding_since: closed_at.map(|time| self.started + time),
        })
    }

    /// Returns the age of the oldest work that any gate waits for.
    pub fn blocker_age(&self) -> Duration {
        self.blockers
            .lock()
            .values()
            .map(|(age, _)| *age)
            .max()
            .unwrap_or_default()
    }
}
