//! A request or stream inside the service, and the record that remains after its end.

use std::time::Duration;

use super::{Limits, SLOW, ShownClaim};

/// Returns the age from which a possible stream counts as endless. By default, that is half the timeout of a move's step.
pub(crate) fn possible_stream_age_max(drain: Duration) -> Duration {
    Duration::from_secs(30).clamp(drain, 3 * drain)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WorkKind {
    /// It ends by itself, and no gate cuts it.
    Request,
    /// It may be slow or endless, as a `GET` whose response has no length.
    PossibleStream,
    /// It is endless, but its start and each message of its client may begin a slow handler.
    Stream,
    /// A rule of `--streams` says that it is safe to cut.
    NamedStream,
}

pub(super) struct Work<C> {
    pub began: Duration,
    /// The time of its client's last message.
    pub last_message: Duration,
    pub kind: WorkKind,
    /// True for an upload or download, whose pace its client sets.
    pub is_transfer: bool,
    pub claim: Option<ShownClaim>,
    /// True once its shard has stopped. Another peer may have owned the key since, so no later work may share its claim.
    pub has_lost_shard: bool,
    /// `None` once it was cut.
    pub cut_handle: Option<C>,
}

impl<C> Work<C> {
    /// All work begins as a request, the kind that is never cut, until its response shows otherwise.
    pub fn new(now: Duration, claim: Option<ShownClaim>, cut_handle: C) -> Self {
        Self {
            began: now,
            last_message: now,
            kind: WorkKind::Request,
            is_transfer: false,
            claim,
            has_lost_shard: false,
            cut_handle: Some(cut_handle),
        }
    }

    pub fn is_cut(&self) -> bool {
        self.cut_handle.is_none()
    }

    /// Returns the time from which a closed gate may cut it; `None` for a request.
    pub fn may_be_cut_at(&self, limits: Limits) -> Option<Duration> {
        match self.kind {
            WorkKind::Request => None,
            WorkKind::PossibleStream => Some(self.began + limits.drain),
            WorkKind::Stream | WorkKind::NamedStream => Some(self.began + SLOW.min(limits.drain)),
        }
    }

    /// Returns the time until which a gate that has been open `since` a time waits for it; `None` for a request.
    ///
    /// That is longer than a closed gate's wait, because an open gate delays no other request.
    pub fn spared_until(&self, limits: Limits, since: Duration) -> Option<Duration> {
        match self.kind {
            WorkKind::PossibleStream => Some(self.began + possible_stream_age_max(limits.drain)),
            WorkKind::Stream => Some(self.last_message.min(since) + limits.drain),
            WorkKind::Request | WorkKind::NamedStream => self.may_be_cut_at(limits),
        }
    }

    /// Returns the time until which a stop that began at `since` waits for it.
    ///
    /// A stop has no open phase and cannot be tried again, so it gives slow work the time that an open gate would.
    pub fn awaited_by_stop_until(&self, limits: Limits, since: Duration) -> Duration {
        let patience = possible_stream_age_max(limits.drain);
        match self.kind {
            WorkKind::Request => since + patience,
            WorkKind::PossibleStream => self.began + patience,
            WorkKind::Stream | WorkKind::NamedStream => self.began + SLOW.min(limits.drain),
        }
    }

    /// Returns its record. Unless it certainly `is_over`, its handler counts as running for as long as a gate would wait.
    pub fn end(&self, now: Duration, is_over: bool, limits: Limits) -> EndedWork {
        let mut ended = EndedWork {
            claim: self.claim,
            has_lost_shard: self.has_lost_shard,
            busy_until: now,
            spared_until: now,
        };
        if !is_over {
            ended.busy_until = self.may_be_cut_at(limits).unwrap_or(now + limits.drain).max(now);
        }
        if self.kind == WorkKind::Stream && !self.is_cut() {
            ended.spared_until = self.last_message + limits.drain;
        }
        ended
    }
}

/// The effects of a key's work that outlast it.
pub(super) struct EndedWork {
    pub claim: Option<ShownClaim>,
    pub has_lost_shard: bool,
    /// The time until which a handler may go on whose end was not seen.
    pub busy_until: Duration,
    /// The time until which a gate would have spared a stream, had it stayed open.
    pub spared_until: Duration,
}

impl EndedWork {
    /// Returns the time from which the service no longer uses the key.
    pub fn settled_at(&self, limits: Limits) -> Duration {
        self.busy_until + limits.settle
    }

    pub fn is_expired(&self, now: Duration, limits: Limits) -> bool {
        now >= self.spared_until.max(self.settled_at(limits))
    }

    /// Adds the record of the same key's earlier work, whose handler may run longer.
    pub fn after(mut self, earlier: Option<&Self>) -> Self {
        if let Some(earlier) = earlier {
            self.busy_until = self.busy_until.max(earlier.busy_until);
            self.spared_until = self.spared_until.max(earlier.spared_until);
        }
        self
    }
}
