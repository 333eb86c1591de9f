//! Reports the service's requests and streams to the mesh, with their errors and latency.

use api_client::peer::{Claim, Member, ReadClaim, Work};

/// The load of one peer.
pub(super) struct Load(Member);

impl Load {
    pub fn new(member: Member) -> Self {
        Self(member)
    }

    /// Counts a request that has a key. One from a backlog costs nothing, because a backlog arrives as one burst.
    pub fn begin(&self, claim: Option<&Claim>, read: Option<&ReadClaim>, is_backlog: bool) -> Carried {
        let cost = u64::from(!is_backlog);
        Carried(match read {
            Some(read) => Some(self.0.begin_read(read, cost)),
            None => claim.map(|claim| self.0.begin(claim, cost)),
        })
    }
}

/// The [`Work`] of one request; none if it has no key.
pub(super) struct Carried(Option<Work>);

impl Carried {
    pub fn answered(&mut self, has_failed: bool) {
        if let Some(work) = &mut self.0 {
            work.answered(has_failed);
        }
    }

    pub fn abandoned(&mut self) {
        if let Some(work) = &mut self.0 {
            work.abandoned();
        }
    }

    pub fn excuse(&mut self) {
        if let Some(work) = &mut self.0 {
            work.excuse();
        }
    }

    pub fn becomes_stream(&mut self) {
        if let Some(work) = &mut self.0 {
            work.becomes_stream();
        }
    }

    pub fn message_counter(&self) -> impl Fn() + Send + Sync + use<> {
        let counter = self.0.as_ref().map(Work::message_counter);
        move || counter.iter().for_each(|count| count())
    }
}
