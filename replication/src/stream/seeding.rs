//! Both ends of a seeding: the active cluster's backup stream is read in pieces and written to the follower's log.

use std::time::Duration;

use bytes::{Buf, Bytes};
use raft::{Backup, Error, SeedError};
use statemachine::{ClusterId, Role};
use tokio::time::{Instant, sleep};

use super::flow::{self, Credit};
use super::follower::Failure;
use super::lag::Moment;
use super::{Interruption, LONG_POLL_TIMEOUT, Stream, increment, step_deadline};
use crate::ports::ExpectedIdentity;
use crate::wire::stream::{Request, Response, SeedCause, SeedRead};

/// Idle time after which the source drops a seed.
pub(super) const SESSION_TIMEOUT: Duration = Duration::from_secs(15);
/// Time limit for verifying the whole seed and switching to it.
const FINISH_TIMEOUT: Duration = Duration::from_secs(600);
/// Retries of one read before the seeding starts again.
const RETRIES_MAX: u32 = 3;

/// A seed that is being sent.
pub(super) struct Session {
    cluster: ClusterId,
    id: u64,
    backup: Backup,
    /// The unacknowledged bytes, which start at `offset`.
    buffer: Bytes,
    offset: u64,
    ended: bool,
    last_used: Moment,
}

impl Session {
    /// Drops the bytes before `offset`, and returns up to `budget` of the following ones.
    async fn read(&mut self, offset: u64, budget: usize) -> Result<Bytes, Error> {
        let taken = offset
            .checked_sub(self.offset)
            .filter(|taken| *taken <= self.buffer.len() as u64);
        let taken = taken.ok_or_else(|| Error::unavailable("the seed was read out of order"))?;
        self.buffer.advance(taken as usize);
        self.offset = offset;
        while self.buffer.len() < budget && !self.ended {
            match self.backup.next().await? {
                Some(piece) => {
                    let mut joined = Vec::from(std::mem::take(&mut self.buffer));
                    joined.extend_from_slice(&piece);
                    self.buffer = joined.into();
                }
                None => self.ended = true,
            }
        }
        Ok(self.buffer.slice(..budget.min(self.buffer.len())))
    }
}

impl From<SeedError> for Failure {
    fn from(error: SeedError) -> Self {
        match error {
            SeedError::Raft(error) => Self::Raft(error),
            SeedError::Refused(refused) => Self::Fault(refused.to_string()),
        }
    }
}

impl Stream {
    /// Serves a piece of a seed on the active cluster's leader.
    pub async fn serve_seed(&self, to: &ClusterId, read: SeedRead, deadline: Instant) -> Result<Response, Error> {
        self.reject_duplicate(to, read.serial)?;
        let budget = self.wait_for_bandwidth(to, read.credit).await.unwrap_or(0);
        let mut slot = self.seed.lock().await;
        let session = match &mut *slot {
            Some(session) if session.cluster == *to && session.id == read.session => session,
            Some(session) if session.cluster != *to => {
                return Err(Error::unavailable(format!("{} is being seeded first", session.cluster)));
            }
            _ if read.offset > 0 => {
                return Err(Error::unavailable(
                    "cannot continue seeding: the source has dropped the seed",
                ));
            }
            slot => slot.insert(self.begin_seed(to, &read, deadline).await?),
        };
        session.last_used = self.now();
        let plain = session.read(read.offset, budget).await?;
        let last = session.ended && plain.len() == session.buffer.len();
        {
            let mut follower = self.follower(to);
            (follower.last_contact, follower.last_progress) = (Some(session.last_used), Some(session.last_used));
            follower.interruption = Some(Interruption::Seeding {
                cause: read.cause,
                bytes: read.offset,
            });
        }
        self.acknowledged.send_replace(());
        let bytes = self.ctx.raft.run_blocking(move || flow::compress(&plain)).await?;
        self.charge_bandwidth(to, bytes.len());
        Ok(Response::Seed {
            bytes: bytes.into(),
            last,
        })
    }

    async fn begin_seed(&self, to: &ClusterId, read: &SeedRead, deadline: Instant) -> Result<Session, Error> {
        // No lease is needed: the lease may depend on the cluster that is being seeded.
        let view = self.ctx.raft.confirm_leadership(deadline).await?;
        if view.state().role() != Role::Active {
            return Err(Error::unavailable("only the active cluster seeds"));
        }
        self.hold_for_seed(to, &view).await;
        tracing::info!(cluster = %to, cause = %read.cause, "sending a seed");
        Ok(Session {
            cluster: to.clone(),
            id: read.session,
            backup: self.ctx.raft.backup().await?,
            buffer: Bytes::new(),
            offset: 0,
            ended: false,
            last_used: self.now(),
        })
    }

    /// Drops a seed whose reader has fallen silent or streams again. An open seed pins rows on disk.
    pub(super) fn drop_idle_seed(&self) {
        if let Ok(mut slot) = self.seed.try_lock() {
            slot.take_if(|session| {
                self.now().since(session.last_used) > SESSION_TIMEOUT
                    || self.follower(&session.cluster).interruption.is_none()
            });
        }
    }

    /// Replaces this cluster's mesh state with a copy of the source's.
    pub(super) async fn receive_seed(&self, source: &ExpectedIdentity, cause: SeedCause) -> Result<(), Failure> {
        let (mut seeder, session) = (self.ctx.raft.seeder(), self.new_request_id());
        let (mut offset, mut credit, mut retries) = (0, Credit::default(), 0);
        loop {
            let began = Instant::now();
            let read = SeedRead {
                serial: self.new_request_id(),
                session,
                offset,
                credit: credit.0,
                cause,
            };
            let (bytes, last) = match self.request(source, Request::Seed(read), step_deadline()).await {
                Ok((_, Response::Seed { bytes, last })) => (bytes, last),
                Ok(_) => return Err(Failure::unexpected()),
                Err(failure) if offset == 0 || retries == RETRIES_MAX => return Err(failure),
                Err(_) => {
                    (retries, credit) = (retries + 1, Credit::default());
                    sleep(LONG_POLL_TIMEOUT).await;
                    continue;
                }
            };
            increment(&self.counters.received_bytes, bytes.len());
            let plain = flow::decompress(&bytes).map_err(Failure::Fault)?;
            (offset, retries) = (offset + plain.len() as u64, 0);
            self.upstream.lock().interruption = Some(Interruption::Seeding { cause, bytes: offset });
            seeder.push(&plain, Instant::now() + SESSION_TIMEOUT).await?;
            credit.adapt(plain.len(), began.elapsed());
            if last {
                break;
            }
        }
        let switched = seeder.finish(Instant::now() + FINISH_TIMEOUT).await?;
        increment(&self.counters.seeds, 1);
        let cut_revisions = switched.tail.map_or(0, |tail| tail.unit_count());
        tracing::info!(position = %switched.position, %cause, bytes = offset, cut_revisions, "cluster seeded");
        Ok(())
    }
}
