//! Serves units to a cluster whose history this one extends.

use std::time::Duration;

use bytes::Bytes;
use raft::{Error, View};
use statemachine::cluster::FenceCause;
use statemachine::codec::{self, Format};
use statemachine::{ClusterId, MeshState, Revision, Role};
use tokio::time::{Instant, sleep, timeout};

use super::lag::Moment;
use super::{Interruption, LONG_POLL_TIMEOUT, Stream, flow, increment};
use crate::wire;
use crate::wire::stream::{Fetch, Item, Response, SeedCause, Tip};

/// Batching delay for a new unit. The active cluster's cost is mostly per response, not per unit.
const LINGER: Duration = Duration::from_millis(50);
/// Maximum number of units in one response. Keeps their hashes within the limit of a payload.
const UNITS_MAX: usize = 8192;

/// The relation of a follower's history to the source's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Relation {
    Prefix,
    Ahead,
    /// The two have different units in the source's present term. The source has lost those of the follower.
    Forked,
    NeedsSeed(SeedCause),
}

fn compare_histories(view: &View, fetch: &Fetch) -> Result<Relation, Error> {
    let (mesh, has) = (&view.state().mesh, fetch.position.revision);
    if has == Revision(0) {
        return Ok(Relation::NeedsSeed(SeedCause::Empty));
    }
    if (fetch.term, has) > (mesh.term(), mesh.position().revision) {
        return Ok(Relation::Ahead);
    }
    let is_contained = |(cluster, epoch, sequence): &(ClusterId, _, _)| {
        mesh.version_vector()
            .any(|own| own.0 == cluster && (own.1, own.2) >= (*epoch, *sequence))
    };
    if !mesh.contains(fetch.position) || !fetch.vector.iter().all(is_contained) {
        return Ok(Relation::NeedsSeed(SeedCause::Diverged));
    }
    Ok(match view.hashes_at(has)? {
        None => Relation::NeedsSeed(SeedCause::Compacted {
            has,
            oldest: view.oldest(),
        }),
        Some(own) if own.chain != fetch.chain && follows_present_term(mesh, fetch) => Relation::Forked,
        Some(own) if own.chain != fetch.chain => Relation::NeedsSeed(SeedCause::Diverged),
        Some(own) if own.digest != fetch.digest => Relation::NeedsSeed(SeedCause::Digest(has)),
        Some(_) => Relation::Prefix,
    })
}

/// Returns true if the follower got its last unit from this mesh's active cluster, in the present term. A fenced
/// follower, which asks for a confirmation, may have written that unit itself.
fn follows_present_term(mesh: &MeshState, fetch: &Fetch) -> bool {
    mesh.is_replicated() && fetch.term == mesh.term() && !fetch.confirm
}

/// Returns the last revision that the follower shares with this history, or 0 if its timeline is unknown here.
fn shared_revision(view: &View, fetch: &Fetch) -> Revision {
    let mut timelines = view.state().mesh.timelines().iter();
    if !timelines.any(|timeline| timeline.id == fetch.position.timeline) {
        return Revision(0);
    }
    timelines
        .next()
        .map_or(view.position().revision, |next| next.fork)
        .min(fetch.position.revision)
}

/// Points a follower to the active cluster.
fn redirect_to_active(view: &View) -> Result<Response, Error> {
    let mesh = &view.state().mesh;
    let active = mesh
        .active_cluster()
        .ok_or_else(|| Error::unavailable("the source has no state yet"))?;
    let enrolled = mesh.enrolled(active);
    Ok(Response::Elsewhere {
        term: mesh.term(),
        active: active.clone(),
        endpoints: enrolled
            .map(|enrolled| enrolled.api_endpoints.clone())
            .unwrap_or_default(),
    })
}

impl Stream {
    /// Serves a fetch of a cluster that has a descriptor.
    pub async fn serve_fetch(
        &self,
        from: &ClusterId,
        fetch: Fetch,
        deadline: Instant,
    ) -> Result<wire::Response, Error> {
        let (received, status, view) = (self.now(), self.ctx.raft.status(), self.ctx.raft.view());
        let (leads, relation) = (status.is_leader(), compare_histories(&view, &fetch)?);
        let has_units = relation == Relation::Prefix && fetch.position != view.position();
        let serves_as_follower = has_units && (fetch.any_node || status.leader.is_none());
        if !leads && !serves_as_follower {
            return Err(Error::NotLeader { leader: status.leader });
        }
        let active = leads && view.state().role() == Role::Active;
        if active && relation == Relation::Forked {
            tracing::error!(cluster = %from, "another cluster has writes that this one has lost: fencing this cluster");
            self.ctx.fence(fetch.term, FenceCause::RolledBack, deadline).await?;
        } else if active && relation != Relation::Ahead {
            if let Err(refusal) = self.enroll_once(from, &fetch.endpoints, deadline).await? {
                return Ok(wire::Response::Refused(refusal));
            }
            self.acknowledge(from, &fetch, relation, has_units);
        }
        let response = match relation {
            Relation::NeedsSeed(cause) if active => Response::SeedNeeded(cause),
            Relation::Prefix if active || has_units || !fetch.wait => {
                self.reject_duplicate(from, fetch.serial)?;
                if fetch.wait && active {
                    self.wait_for_units(fetch.position.revision).await;
                }
                self.read_units(from, &fetch, received, deadline).await?
            }
            Relation::Prefix | Relation::Ahead | Relation::Forked | Relation::NeedsSeed(_) => {
                redirect_to_active(&view)?
            }
        };
        Ok(wire::Response::Stream(response))
    }

    /// Rejects a duplicate request, which would double the traffic on a link that is already slow.
    pub(super) fn reject_duplicate(&self, from: &ClusterId, serial: u64) -> Result<(), Error> {
        match self.follower(from).serial.replace(serial) == Some(serial) {
            true => Err(Error::unavailable("the response was sent on another connection")),
            false => Ok(()),
        }
    }

    fn acknowledge(&self, from: &ClusterId, fetch: &Fetch, relation: Relation, is_behind: bool) {
        self.forget_refusal(from);
        let (mut follower, now) = (self.follower(from), self.now());
        (follower.last_contact, follower.inherited, follower.tails) = (Some(now), false, fetch.tails);
        follower.endpoints.clone_from(&fetch.endpoints);
        if let Relation::NeedsSeed(cause) = relation {
            follower.interruption = Some(Interruption::SeedNeeded(cause));
            follower.behind_since = None;
            follower.acknowledged = Some(shared_revision(&self.ctx.raft.view(), fetch));
        } else {
            follower.interruption = None;
            let revision = fetch.position.revision;
            if follower.acknowledged.replace(revision) != Some(revision) || !is_behind {
                (follower.last_progress, follower.behind_since) = (Some(now), None);
            }
        }
        drop(follower);
        self.acknowledged.send_replace(());
    }

    async fn wait_for_units(&self, after: Revision) {
        let mut applied = self.ctx.raft.watch_applied();
        let arrived = applied.wait_for(|_| self.ctx.raft.view().position().revision > after);
        if timeout(LONG_POLL_TIMEOUT, arrived).await.is_err() {
            return;
        }
        let view = self.ctx.raft.view();
        let linger = LINGER.saturating_sub(self.lag_after(&view, after));
        let is_urgent = view.state().mesh.failover().is_some();
        if !is_urgent && !linger.is_zero() {
            sleep(linger).await;
        }
    }

    /// Waits for bandwidth. Returns the bytes that may be sent, or `None` if the follower has to ask again.
    pub(super) async fn wait_for_bandwidth(&self, to: &ClusterId, credit: u32) -> Option<usize> {
        let delay = self.follower(to).pacer.delay(self.now());
        if !delay.is_zero() {
            sleep(delay.min(LONG_POLL_TIMEOUT)).await;
        }
        (delay <= LONG_POLL_TIMEOUT).then(|| flow::budget(credit, self.bandwidth()))
    }

    pub(super) fn charge_bandwidth(&self, to: &ClusterId, bytes: usize) {
        self.follower(to).pacer.charge(bytes, self.bandwidth(), self.now());
        increment(&self.counters.sent_bytes, bytes);
    }

    fn bandwidth(&self) -> u64 {
        self.ctx.raft.view().state().mesh.settings().replication_bandwidth
    }

    async fn read_units(
        &self,
        to: &ClusterId,
        fetch: &Fetch,
        received: Moment,
        deadline: Instant,
    ) -> Result<Response, Error> {
        let (raft, after) = (&self.ctx.raft, fetch.position.revision);
        let budget = self.wait_for_bandwidth(to, fetch.credit).await;
        let held = self.now().since(received);
        let serving = raft.may_serve() && (!fetch.confirm || raft.confirm_active(deadline).await?.is_ok());
        let view = raft.view();
        let (mut items, mut last) = (Bytes::new(), after);
        if let Some(budget) = budget.filter(|_| view.position().revision > after) {
            let view = view.clone();
            (items, last) = raft.run_blocking(move || pack(&view, after, budget)).await??;
            self.charge_bandwidth(to, items.len());
        }
        let active = view.state().role() == Role::Active && (serving || raft.status().is_leader());
        let tip = Tip {
            term: view.state().mesh.term(),
            head: view.position().revision,
            level: view.state().mesh.feature_level(),
            active,
            serving: active && serving,
            held,
            lag_before: self.lag_after(&view, after),
            lag_after: self.lag_after(&view, last),
        };
        Ok(Response::Units { tip, items })
    }
}

/// Reads and compresses units without decoding them. Also returns the last one's revision.
fn pack(view: &View, after: Revision, budget: usize) -> Result<(Bytes, Revision), Error> {
    let units = view.raw_units(after.next(), UNITS_MAX, budget)?;
    let last = units.last().map_or(after, |unit| unit.revision);
    let items: Vec<_> = units
        .into_iter()
        .map(|raw| Item {
            unit: raw.bytes.into(),
            chain: raw.chain,
            digest: raw.digest,
        })
        .collect();
    Ok((flow::compress(&codec::encode(Format::Link, &items)).into(), last))
}
