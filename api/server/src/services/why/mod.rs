//! `ExplainKey`: a key's owners and outages, derived from the history.
//!
//! It reads only the revisions that changed the key's own records. [`serving`] alone decides about outages.

mod changes;
mod observed;
mod outages;
mod own_process;
mod reader;
mod records;
mod timeline;
mod unsaved;
mod unwatched;

use std::sync::Arc;

use proto::v1;
use statemachine::{
    MeshState, Revision,
    record::{Kind, Shard, parse_hash},
    strategy::key_hash,
};
use tonic::Response;

use self::{
    observed::Versions,
    own_process::OwnProcess,
    records::{Key, Records},
    timeline::Inquiry,
};
pub(super) use self::{reader::Reader, timeline::format_time};
use super::{
    Api, ServiceRequest,
    audit::timestamp_ms,
    duration_ms,
    namespaces::{namespace_id, require_namespace},
};
use crate::{Error, read::history::ReadCancellation, wire::convert};

/// The length of the period, unless the request gives one.
const PERIOD_MS: u64 = 3_600_000;
/// A period may end this long after the present without a remark, because clients round up and have their own clocks.
const AHEAD_MS: u64 = 60_000;
/// The number of later versions of the observations that are read for a single moment.
const MOMENT_VERSIONS: usize = 2;

impl Api {
    pub(super) async fn key_timeline(
        &self,
        rpc: ServiceRequest<v1::ExplainKeyRequest>,
    ) -> Result<Response<v1::KeyTimeline>, Error> {
        let (call, key) = (&rpc.call, parse_key(&rpc.message)?);
        let at_ms = timestamp_ms("at", rpc.message.at.as_ref())?;
        let period_ms = duration_ms("since", rpc.message.since)?.unwrap_or(PERIOD_MS);
        // The question matters most during an outage, so a node without a quorum answers from its own state.
        let view = tokio::select! {
            biased;
            () = self.quorum_loss.until_lasting() => self.core.handle.view(),
            view = self.view(&rpc) => view?,
        };
        let (mesh, head, reach) = (&view.state().mesh, view.position().revision, call.reach());
        let (mut floor, is_limited) = (view.oldest().max(Revision(1)), reach.is_limited());
        match require_namespace(mesh, &key.namespace) {
            Ok(namespace) => {
                self.core.check_namespace_access(call, namespace)?;
                if !reach.had_namespace(mesh, &key.namespace, floor) {
                    floor = floor.max(namespace.meta.created.revision);
                }
            }
            // A deleted namespace still has a history, which belongs to no service.
            Err(error) => {
                let last = view.changes_before(Kind::Namespace, key.namespace.as_str(), head.next(), 1)?;
                if is_limited || last.is_empty() {
                    return Err(error);
                }
            }
        }
        let (now_ms, unknown) = self.end_of_history(mesh, at_ms);
        let to_ms = at_ms.unwrap_or(now_ms).min(now_ms);
        let live = self.core.presence.live();
        let own_process = OwnProcess::find(mesh, live.as_deref(), &key);
        let read = move |cancellation: &ReadCancellation| {
            let inquiry = Inquiry {
                key: &key,
                floor,
                is_limited,
                from_ms: to_ms.saturating_sub(period_ms),
                to_ms,
                now_ms,
                unknown,
            };
            inquiry.run(&mut Reader::new(&view, cancellation))
        };
        let mut timeline = self.core.history.read(&call.request_id, call.deadline, read).await?;
        own_process.add_to(&mut timeline, to_ms, now_ms);
        Ok(self.respond_at(head, timeline))
    }

    /// Returns the time up to which this node's history is complete, with remarks if the request goes beyond it.
    fn end_of_history(&self, mesh: &MeshState, at_ms: Option<u64>) -> (u64, Vec<String>) {
        let (wall_ms, has_quorum) = (self.core.clock.wall_ms(), self.core.status.borrow().quorum.ok);
        let (end_ms, slack_ms, reason) = if !has_quorum {
            (
                0,
                0,
                "this node has no quorum, and answers from its own copy of the history",
            )
        } else if self.core.is_standby() {
            let age_ms = u64::try_from(self.core.staleness().as_millis()).unwrap_or(u64::MAX);
            (wall_ms.saturating_sub(age_ms), 0, "this cluster is not the active one")
        } else {
            (wall_ms, AHEAD_MS, "that is the present")
        };
        let end_ms = end_ms.max(mesh.stamp().wall_ms);
        if at_ms.unwrap_or(wall_ms) <= end_ms + slack_ms {
            return (end_ms, Vec::new());
        }

        let mut remarks = vec![format!("The period ends at {}, because {reason}.", format_time(end_ms))];
        remarks.extend(self.describe_end_of_leases());
        (end_ms, remarks)
    }
}

fn parse_key(request: &v1::ExplainKeyRequest) -> Result<Key, Error> {
    let namespace = namespace_id("namespace", &request.namespace)?;
    let hash = match (request.key.as_str(), request.key_hash.as_str()) {
        ("", "") => return Err(Error::invalid("key", "a key or its hash is required")),
        (key, "") => key_hash(key.as_bytes()),
        ("", hash) => parse_hash(hash).ok_or_else(|| Error::invalid("keyHash", "must be 16 hex digits"))?,
        _ => return Err(Error::invalid("keyHash", "cannot be combined with a key")),
    };
    Ok(Key { namespace, hash })
}

/// Returns a shard's state just before a unit changed it, or `None` if that is compacted or the reader is spent.
pub(super) fn serving_before(
    reader: &mut Reader<'_>,
    shard: &Shard,
    unit: &statemachine::Unit,
) -> Result<Option<v1::Serving>, Error> {
    let (at, namespace) = (unit.parent.revision, shard.id.namespace.clone());
    if at < reader.view.oldest() || reader.is_spent() {
        return Ok(None);
    }
    let mut records = Records::of_namespace(reader, &namespace, at)?;
    let Some(range) = records.namespace.as_ref().and_then(|one| records::range_of(shard, one)) else {
        return Ok(None);
    };
    records.set_shard(reader, Some(Arc::new(shard.clone())), at)?;
    let key = Key {
        namespace,
        hash: range.first,
    };
    let mut versions = Versions::at(reader, &key, at)?;
    versions.read_later(reader, MOMENT_VERSIONS)?;
    let observed = versions.join();
    Ok(records
        .facts(&observed)
        .map(|facts| convert::serving(facts.outage(unit.stamp.wall_ms).as_ref())))
}
