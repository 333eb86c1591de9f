//! The task of a `Member`: it joins, runs the peer, joins again after a refusal, and leaves.

use std::{
    pin::pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use proto::v1::JoinPeerRequest;
use statemachine_rules::backoff::Backoff;
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, sleep_until, timeout},
};

use super::{
    isolated::IsolatedDuty,
    registrar::{Admission, Leave, Registrar},
};
use crate::{
    Error, Result, duration,
    peer::{
        Drain, Peer, Report, Serving, Wire,
        callbacks::NoDuty,
        run::{self, Contact},
    },
};

const BACKOFF: Backoff = Backoff::from_millis(200, 2_000);
/// The time limit of one `JoinPeer` call. A stop waits for the call, because leaving needs the secret that it returns.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Supervisor {
    pub(super) registrar: Arc<dyn Registrar>,
    pub(super) request: JoinPeerRequest,
    pub(super) duty: Option<IsolatedDuty>,
    pub(super) drain: Option<Arc<dyn Drain>>,
    pub(super) serving: Serving,
    pub(super) contact: watch::Sender<Contact>,
    pub(super) report: Arc<dyn Fn() -> Report + Send + Sync>,
    pub(super) timeout: Duration,
    pub(super) stop_within: Duration,
    pub(super) hold_timeout: Duration,
    /// True or closed once the program wants the peer to stop.
    pub(super) stop: watch::Receiver<bool>,
    /// The error that ends the peer without a hand-over.
    pub(super) failure: watch::Sender<Option<Error>>,
    /// Set if the program stops because it has failed. The reason may be empty.
    pub(super) crash_reason: Arc<OnceLock<String>>,
    /// Sends the peer's name or the error to the caller of the join; `None` once the join has returned.
    pub(super) pending_join: Option<oneshot::Sender<Result<String>>>,
}

impl Supervisor {
    pub(super) async fn run(mut self) -> Result<()> {
        let mut leave = None;
        let result = self.run_membership(&mut leave).await;
        let is_cancelled = self.pending_join.as_ref().is_some_and(oneshot::Sender::is_closed);
        if result.is_err() && !is_cancelled {
            self.crash_reason.get_or_init(String::new);
        }

        // An invalid secret means that an earlier attempt succeeded, or that the mesh has dropped the peer.
        if let Some(leave) = leave
            && let Err(error) = leave(self.crash_reason.get().cloned()).await
            && error.code() != "unauthenticated"
        {
            tracing::warn!(peer = self.request.id, %error, "cannot leave: the name stays taken until the lease expires");
        }
        self.contact.send_modify(|contact| contact.client = None);

        let Err(error) = &result else { return result };
        if let Some(join) = self.pending_join {
            join.send(Err(error.clone())).ok();
        } else {
            tracing::error!(peer = self.request.id, %error, "member failed and serves no shards");
            if let Some(duty) = &self.duty {
                duty.report_failure(error.clone()).await;
            }
        }
        result
    }

    /// Runs until the peer stops or fails. Sets `leave` only while it is safe to free the name.
    async fn run_membership(&mut self, leave: &mut Option<Leave>) -> Result<()> {
        let deadline = Instant::now() + self.timeout;
        let contact = self.contact.clone();
        while let Some(admission) = self.register(deadline).await? {
            self.request.id = admission.id;
            contact.send_modify(|contact| contact.restart(admission.client));
            let has_stopped_all = self.serve(admission.wire, &contact, deadline).await;
            *leave = has_stopped_all.then_some(admission.leave);
            if let Some(error) = self.failure.borrow().clone() {
                return Err(error);
            }
            if !has_stopped_all {
                let detail =
                    "cannot leave: a claim is still held, or a `Duty::stop` panicked or did not finish in time";
                let hint = "end the process; its shards move once its lease has expired";
                return Err(Error::local("internal", tonic::Code::Internal, detail, hint));
            }
            if self.sleep_or_stop(self.registrar.jitter(BACKOFF.max)).await {
                break;
            }
            if self.pending_join.is_some() && Instant::now() >= deadline {
                return Err(self.no_contact_error(&contact.borrow()));
            }
            tracing::warn!(peer = self.request.id, "heartbeat refused: joining again");
            self.request.history_mark.clone_from(&contact.borrow().history_mark);
        }
        Ok(())
    }

    /// Calls `JoinPeer` until it succeeds. Returns `None` if the peer is stopped first.
    ///
    /// The first join gives up at `first_deadline`. A rejoin retries through any outage, but times out if another
    /// process holds its name.
    async fn register(&self, first_deadline: Instant) -> Result<Option<Admission>> {
        let mut deadline = self.pending_join.is_some().then_some(first_deadline);
        let mut backoff = BACKOFF.first;
        let mut previous: Option<Error> = None;
        loop {
            let remaining = deadline.map_or(ATTEMPT_TIMEOUT, |deadline| deadline - Instant::now());
            let within = remaining.clamp(BACKOFF.first, ATTEMPT_TIMEOUT);
            let error = match self.registrar.join(self.request.clone(), within).await {
                Ok(admission) => return Ok(Some(admission)),
                Err(error) if is_transient(&error) => error,
                Err(error) => return Err(error),
            };
            if previous.is_none() {
                tracing::warn!(service = self.request.service, %error, "cannot join yet: retrying");
            }
            if error.code() == "name_in_use" {
                deadline.get_or_insert(Instant::now() + self.timeout);
            }
            // The last call has little time, and its timeout must not hide the mesh's reason.
            let error = match previous {
                Some(previous) if error.code() == "deadline_exceeded" => previous,
                Some(_) | None => error,
            };
            let retry_after = Duration::from_millis(error.problem().retry_after_ms.into());
            let pause = self.registrar.jitter(backoff).max(retry_after.min(self.timeout));
            let pause = deadline.map_or(pause, |deadline| pause.min(deadline - Instant::now()));
            if self.sleep_or_stop(pause).await {
                return Ok(None);
            }
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                return Err(error.with_detail(&format!("; tried to join for {}", duration::format(self.timeout))));
            }
            backoff = BACKOFF.after(backoff);
            previous = Some(error);
        }
    }

    /// Runs the peer until it is stopped, fails or is refused. Returns true if all work on its shards has ended.
    async fn serve(&mut self, wire: Arc<dyn Wire>, contact: &watch::Sender<Contact>, deadline: Instant) -> bool {
        let peer = Peer {
            id: self.request.id.clone(),
            wire,
            callbacks: match &self.duty {
                Some(duty) => Arc::new(duty.clone()),
                None => Arc::new(NoDuty),
            },
            drain: self.drain.clone(),
            serving: self.serving.clone(),
            report: Arc::clone(&self.report),
            stop_within: self.stop_within,
            hands_over: true,
            hold_timeout: self.hold_timeout,
            failure: self.failure.clone(),
        };
        let stop = wait_until(self.stop.clone(), |stop| *stop);
        let mut running = pin!(run::run(peer, stop, Some(contact.clone())));
        if self.pending_join.is_some() {
            let failure = tokio::select! {
                biased;
                () = wait_until(self.stop.clone(), |stop| *stop) => {
                    Some(Error::local("interrupted", tonic::Code::Cancelled, "the join was cancelled", ""))
                }
                () = wait_until(contact.subscribe(), Contact::is_complete) => None,
                has_stopped_all = &mut running => return has_stopped_all,
                () = sleep_until(deadline) => Some(self.no_contact_error(&contact.borrow())),
            };
            if failure.is_some() {
                self.failure.send_replace(failure);
            } else if let Some(join) = self.pending_join.take() {
                join.send(Ok(self.request.id.clone())).ok();
            }
        }
        running.await
    }

    /// Sleeps for `pause`, or returns true as soon as the peer is stopped.
    async fn sleep_or_stop(&self, pause: Duration) -> bool {
        timeout(pause, wait_until(self.stop.clone(), |stop| *stop))
            .await
            .is_ok()
    }

    fn no_contact_error(&self, contact: &Contact) -> Error {
        let missing = if contact.has_heartbeat {
            "view of its shards"
        } else {
            "response to a heartbeat"
        };
        let (peer, waited) = (&self.request.id, duration::format(self.timeout));
        let detail = format!("cannot join: peer {peer} got no {missing} within {waited}");
        let error = Error::deadline(detail, "see `mesh status`, or raise `Join::timeout`");
        match &contact.last_error {
            Some(last) => error.with_detail(&format!("; last error: {}: {}", last.code(), last.detail())),
            None => error,
        }
    }
}

/// Resolves when the value meets the condition, or the channel is closed.
async fn wait_until<T>(mut receiver: watch::Receiver<T>, condition: fn(&T) -> bool) {
    receiver.wait_for(condition).await.ok();
}

/// Returns true if waiting may help. The nonce makes a retry safe even if the outcome is unknown.
fn is_transient(error: &Error) -> bool {
    error.retryable()
        || error.status() == tonic::Code::Unavailable
        || matches!(
            error.code(),
            "unavailable" | "deadline_exceeded" | "rate_limited" | "name_in_use"
        )
}
