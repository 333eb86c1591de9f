//! Turns the bytes of another cluster's backup into the log entries of a seeding.

use statemachine::backup::{Damage, Decoder, Part};
use statemachine::seed::{self, Outcome, Refused, Seed, SeedSummary, Step};
use statemachine::{ApplyOutcome, Entry, Rejection};
use tokio::time::Instant;

use crate::error::Error;
use crate::handle::Handle;

/// The reason why a seeding ended early. The caller starts again with a new [`Seeder`].
#[derive(Debug, thiserror::Error)]
pub enum SeedError {
    /// An entry was not committed, or its outcome is unknown.
    #[error("cannot seed this cluster: {0}")]
    Raft(#[from] Error),
    /// The seed was refused, and the mesh state is unchanged.
    #[error("cannot seed this cluster: {0}")]
    Refused(#[from] Refused),
}

impl From<Damage> for SeedError {
    fn from(damage: Damage) -> Self {
        Refused::Damaged(damage.to_string()).into()
    }
}

/// One attempt to seed this cluster, on its leader. Buffers at most one part of the backup.
#[derive(Debug)]
pub struct Seeder {
    handle: Handle,
    decoder: Decoder,
    level: u32,
    /// The log index of the first entry, once the header has arrived.
    id: u64,
}

impl Handle {
    /// Prepares a seeding. The cluster keeps its present state until [`Seeder::finish`].
    ///
    /// Another seeding, or any new revision in this cluster, discards the staged rows.
    pub fn seeder(&self) -> Seeder {
        Seeder {
            handle: self.clone(),
            decoder: Decoder::new(),
            level: seed::LEVEL,
            id: 0,
        }
    }
}

impl Seeder {
    /// Takes the next bytes of the backup, and commits every part that they complete.
    ///
    /// # Errors
    /// See [`SeedError`].
    pub async fn push(&mut self, bytes: &[u8], deadline: Instant) -> Result<(), SeedError> {
        self.decoder.push(bytes);
        while let Some(part) = self.decoder.next_part()? {
            match part {
                Part::Header(header) if header.mesh != self.handle.identity().mesh => {
                    return Err(Refused::OtherMesh.into());
                }
                Part::Header(header) => {
                    self.level = self.level.max(header.feature_level);
                    (self.id, _) = self.propose(Step::Begin(header), deadline).await?;
                }
                Part::Rows(rows) => {
                    self.propose(Step::Chunk { id: self.id, rows }, deadline).await?;
                }
                Part::End(_) => {}
            }
        }
        Ok(())
    }

    /// Verifies the seed, stores the tail and switches to the new state, in one log entry.
    ///
    /// # Errors
    /// See [`SeedError`].
    pub async fn finish(mut self, deadline: Instant) -> Result<SeedSummary, SeedError> {
        std::mem::take(&mut self.decoder).finish()?;
        let wall_ms = self.handle.node.proposer.clock.wall_ms();
        match self.propose(Step::Finish { id: self.id, wall_ms }, deadline).await? {
            (_, Outcome::Switched(switched)) => Ok(*switched),
            (_, Outcome::Staged) => Err(Refused::Superseded.into()),
        }
    }

    /// Commits a step, and returns its log index and outcome.
    async fn propose(&self, step: Step, deadline: Instant) -> Result<(u64, Outcome), SeedError> {
        self.handle.check_running()?;
        let level = self.level;
        let entry = Entry::Seed(Seed { level, step });
        let committed = self
            .handle
            .node
            .proposer
            .propose_from_other_cluster(&entry, deadline)
            .await?;
        match committed.outcome {
            ApplyOutcome::Seed(outcome) => Ok((committed.log_index, outcome?)),
            ApplyOutcome::Refused(Rejection::FeatureLevelTooLow { needed, current: known }) => {
                Err(Refused::Level { needed, known }.into())
            }
            other => Err(Error::unavailable(format!("unexpected result of a seed entry: {other:?}")).into()),
        }
    }
}
