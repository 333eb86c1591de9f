//! The leader's memory of why a service's processes do not run: their refusals, and the reasons of their crashes.
//!
//! Peer records hold neither, but the audit trail does, whichever node has written it. So the leader follows the trail.
//! Only findings read this memory. It has one bounded entry for each service that exists.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use proto::codes::Code;
use raft::View;
use statemachine::{Event, Outcome, PeerId, Record, Refusal, Revision, ServiceId, Unit};
use tokio::time::{Instant, sleep};

use crate::{Error, core::Core, read::history::ReadCancellation, services::presence::failures::printable};

/// The pause between two reads of the trail, and the time limit of one.
const READ_EVERY: Duration = Duration::from_millis(250);
const READ_WITHIN: Duration = Duration::from_secs(5);
/// A read takes only this many of the newest units. A process that keeps failing appears in a later one.
const UNITS_MAX: usize = 500;
/// The number of peers of a service whose last crash is kept.
const CRASHES_MAX: usize = 16;
/// Refusals with a shorter gap belong together. Kubernetes restarts a failing container at least every 5 minutes.
pub(in crate::services) const REFUSALS_GAP_MS: u64 = 360_000;

#[derive(Default)]
pub(in crate::services) struct Incidents(Mutex<BTreeMap<ServiceId, ServiceIncidents>>);

/// The incidents of one service. All times are wall-clock times.
#[derive(Default)]
pub(in crate::services) struct ServiceIncidents {
    /// The refusals since the last successful join.
    pub(in crate::services) refusals: Option<Refusals>,
    /// The last crash of each peer, oldest first.
    crashes: VecDeque<Crash>,
    /// True if no process has joined or stopped cleanly since the last crash.
    ended_with_crash: bool,
    joined_ms: u64,
}

/// A series of refusals.
pub(in crate::services) struct Refusals {
    pub(in crate::services) first_ms: u64,
    pub(in crate::services) last_ms: u64,
    /// The error code, the explanation and the cure of the last one.
    pub(in crate::services) code: String,
    pub(in crate::services) cause: String,
    pub(in crate::services) hint: String,
}

pub(in crate::services) struct Crash {
    pub(in crate::services) peer: PeerId,
    pub(in crate::services) at_ms: u64,
    /// The words of the reporter, such as an exit code; may be empty.
    pub(in crate::services) reason: String,
}

impl Incidents {
    pub(in crate::services) fn start(core: &Arc<Core>) -> Arc<Self> {
        let incidents = Arc::new(Self::default());
        let follow = Arc::clone(&incidents).follow_trail(Arc::downgrade(core));
        tokio::spawn(core.stop.clone().run_until_cancelled_owned(follow));
        incidents
    }

    /// Calls `read` with the incidents of all services.
    pub(in crate::services) fn with<T>(&self, read: impl FnOnce(&BTreeMap<ServiceId, ServiceIncidents>) -> T) -> T {
        read(&self.0.lock())
    }

    /// Notes a join that this leader has refused. Unlike the trail, the error has the full explanation.
    pub(super) fn note_refusal(&self, service: &ServiceId, error: &Error, now_ms: u64) {
        let problem = error.problem();
        let refusal = Refusals {
            first_ms: now_ms,
            last_ms: now_ms,
            code: problem.code.clone(),
            cause: printable(&problem.detail),
            hint: problem.hint.clone(),
        };
        self.0.lock().entry(service.clone()).or_default().add_refusal(refusal);
    }

    async fn follow_trail(self: Arc<Self>, core: Weak<Core>) {
        let mut read_through = Revision(0);
        loop {
            sleep(READ_EVERY).await;
            let Some(core) = core.upgrade() else { return };
            let view = core.handle.view();
            let head = view.position().revision;

            // A failover can replace the history with a shorter one.
            if !core.is_leader() || head < read_through {
                self.0.lock().clear();
                read_through = Revision(0);
            } else if head > read_through && self.read_trail(&core, view, read_through).await.is_ok() {
                read_through = head;
            }
        }
    }

    async fn read_trail(self: &Arc<Self>, core: &Core, view: View, after: Revision) -> Result<(), Error> {
        let incidents = Arc::clone(self);
        let read = move |_: &ReadCancellation| {
            let unread = after.next().max(view.oldest())..=view.position().revision;
            let units = view.units_newest_first(unread, UNITS_MAX)?;

            let mut services = incidents.0.lock();
            for recorded in units.iter().rev() {
                read_unit(&mut services, &recorded.unit);
            }
            services.retain(|service, _| view.state().mesh.has_service(service));
            Ok(())
        };
        core.history.read("incidents", Instant::now() + READ_WITHIN, read).await
    }
}

fn read_unit(services: &mut BTreeMap<ServiceId, ServiceIncidents>, unit: &Unit) {
    let Outcome::Applied { changes, events } = &unit.outcome else {
        return;
    };

    for event in events {
        match event {
            Event::RequestsRefused { refusals, .. } => {
                for (service, refusal) in refusals.iter().filter_map(refused_process) {
                    services.entry(service).or_default().add_refusal(refusal);
                }
            }
            Event::PeerJoined(id) | Event::PeerLeft(id) => {
                let peer = changes.iter().find_map(|change| match &change.after {
                    Some(Record::Peer(peer)) if peer.id == *id => Some(peer),
                    _ => None,
                });
                let Some(joined) = peer.and_then(|peer| peer.joined.as_deref()) else {
                    continue;
                };

                let incidents = services.entry(joined.service.clone()).or_default();
                incidents.ended_with_crash = joined.recovery.has_crashed;
                if joined.recovery.has_crashed {
                    incidents.add_crash(id, unit);
                } else if !joined.has_left() {
                    incidents.add_join(id, joined.recovery.early_deaths, unit.stamp.wall_ms);
                }
            }
            _ => {}
        }
    }
}

/// Reads an audit entry of [`Core::report_refused_process`].
fn refused_process(refusal: &Refusal) -> Option<(ServiceId, Refusals)> {
    let service = ServiceId::new(refusal.target.strip_prefix("service/")?).ok()?;
    let (cause, hint) = match Code::of(&refusal.code) {
        Code::CredentialExpired => (
            "their credential has expired or is revoked".to_owned(),
            format!(
                "give the service a new token: `meshkit-node certs token --service {service}`, with its other flags"
            ),
        ),
        // A caller without the right to join must not raise a finding about the service.
        Code::ScopeMissing => return None,
        _ if refusal.action == "peers.join" => (
            format!("node {} has answered `{}`", refusal.node, refusal.code),
            "read the log of a process that was refused".to_owned(),
        ),
        _ => return None,
    };

    let refusals = Refusals {
        first_ms: refusal.refused_wall_ms,
        last_ms: refusal.refused_wall_ms,
        code: refusal.code.clone(),
        cause,
        hint,
    };
    Some((service, refusals))
}

impl ServiceIncidents {
    /// Returns the last reported crash of a peer's name.
    pub(in crate::services) fn crash_of(&self, peer: &PeerId) -> Option<&Crash> {
        self.crashes.iter().find(|crash| crash.peer == *peer)
    }

    /// Returns the last crash, unless a process has joined or stopped cleanly since.
    pub(in crate::services) fn final_crash(&self) -> Option<&Crash> {
        if self.ended_with_crash {
            self.crashes.back()
        } else {
            None
        }
    }

    fn add_refusal(&mut self, new: Refusals) {
        // A refusal reaches the trail up to a second late.
        if new.last_ms < self.joined_ms {
            return;
        }

        match &mut self.refusals {
            // The trail repeats some refusals of the leader, without their explanation.
            Some(known) if known.code == new.code && new.last_ms <= known.last_ms => {}
            Some(known) if new.last_ms < known.last_ms + REFUSALS_GAP_MS => {
                *known = Refusals {
                    first_ms: known.first_ms,
                    ..new
                };
            }
            _ => self.refusals = Some(new),
        }
    }

    fn add_crash(&mut self, peer: &PeerId, unit: &Unit) {
        self.crashes.retain(|crash| crash.peer != *peer);
        if self.crashes.len() == CRASHES_MAX {
            self.crashes.pop_front();
        }

        self.crashes.push_back(Crash {
            peer: peer.clone(),
            at_ms: unit.stamp.wall_ms,
            reason: printable(&unit.origin.reason),
        });
    }

    fn add_join(&mut self, peer: &PeerId, early_deaths: u32, at_ms: u64) {
        self.joined_ms = at_ms;
        self.refusals.take_if(|refusals| refusals.last_ms <= at_ms);

        // An old crash must not explain a later series of deaths without a report.
        if early_deaths == 0 {
            self.crashes.retain(|crash| crash.peer != *peer);
        }
    }
}
