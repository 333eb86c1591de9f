//! The rules by which one run of a key takes its databases from the store, and keeps them there.
//!
//! An unchanged program checks no fencing token, so a run that has lost the key may still upload, at any later time.
//! That does no harm, because each run has a number, and writes only into the folder of that number.
//!
//! In these rules, a *check* asks whether this agent still owns the key.
//!
//! 1. List the key's copies. The *source* is the highest one that is marked ready. The run's number is above all others.
//! 2. Reserve that number, and then check. Every later owner now takes a higher number.
//! 3. Restore the source. Only a key without a source starts empty.
//! 4. Upload a whole copy, and then mark it ready.
//! 5. Check, and only then delete the lower copies. Every later owner now has this copy or a higher one as its source.
//! 6. Before output reaches a client, upload its commits, and then check. Every later owner now finds those commits.
//!
//! The [gate](crate::gate) makes the check of rule 6. A run repeats rules 4 and 5 whenever its copy cannot be continued.
//! A copy only grows until it is deleted, so a restore that reads it slowly misses nothing.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use api_client::Result;
use object_store::path::Path;
use statemachine_rules::is_planted;
use tokio::task::JoinHandle;

use crate::{
    errors::{claim_ended, unavailable},
    layout::{self, CopyId, Marker, Pieces, Role},
    listing::{Listing, Origin, Put, read_puts},
    names::{FileName, KeyName},
    store::Store,
};

/// A copy is seldom spoiled, and hardly ever twice in a row.
const UPLOADS_MAX: usize = 3;

/// Returns true while no other run of the key can have begun since this one did.
pub type Claim = Arc<dyn Fn() -> bool + Send + Sync>;

/// A key's databases on this machine.
pub(crate) trait Disk {
    async fn restore(&mut self, file: FileName, origin: Origin) -> Result<()>;

    /// Returns false until the service has created a database. Fails if it has created only one that would get lost.
    fn has_databases(&self) -> Result<bool>;

    /// Uploads all databases to a new folder of the store. Returns `None` if a write has spoiled that copy.
    async fn upload_whole(&mut self, folder: &Path) -> Result<Option<Pieces>>;

    /// Adds the later commits to the last folder. Returns `None` if they need a new one.
    async fn upload_changes(&mut self) -> Result<Option<Pieces>>;
}

pub(crate) struct Run<D> {
    pub disk: D,
    store: Store,
    key: KeyName,
    claim: Claim,
    reservation: Option<Path>,
    /// The last copy that this run has begun. Its number is 0 before the first.
    last_copy: CopyId,
    has_source: bool,
    /// The puts that this run has restored, until it has deleted them.
    puts: Vec<Put>,
    /// Present while `last_copy` is ready, and takes further commits.
    open_copy: Option<OpenCopy>,
    pruning: Option<JoinHandle<()>>,
}

struct OpenCopy {
    stored: Pieces,
    /// The pieces that the copy's marker promises.
    marked: Pieces,
}

impl<D: Disk> Run<D> {
    pub fn new(store: Store, key: KeyName, claim: Claim, disk: D) -> Self {
        Self {
            disk,
            store,
            key,
            claim,
            reservation: None,
            last_copy: CopyId::default(),
            has_source: false,
            puts: Vec::new(),
            open_copy: None,
            pruning: None,
        }
    }

    /// Follows rules 1 to 3.
    pub async fn restore(&mut self) -> Result<()> {
        let listing = Listing::read(&self.store, &self.key).await?;
        self.has_source = listing.source().is_some();
        self.last_copy.run = listing.highest_run + 1;
        if is_planted("one-folder") {
            self.last_copy.run = 1;
        }

        self.reserve().await?;
        if !(self.claim)() && !is_planted("no-check-after-reserving") {
            return Err(claim_ended());
        }

        // An operator writes a put, and then looks for a reservation. So one of the two sides sees the other.
        self.puts = read_puts(&self.store, &self.key).await?;
        for (file, origin) in listing.origins(&self.store, &self.key, &self.puts).await? {
            self.disk.restore(file, origin).await?;
        }
        Ok(())
    }

    async fn reserve(&mut self) -> Result<()> {
        let path = self
            .reservation
            .get_or_insert_with(|| layout::reservation(&self.key, self.last_copy.run));
        self.store.write(path, "").await
    }

    /// Returns once every commit so far is in a copy that is marked ready.
    ///
    /// After a failure, the next call begins a new copy.
    pub async fn store_commits(&mut self) -> Result<()> {
        if let Some(copy) = &mut self.open_copy {
            match self.disk.upload_changes().await {
                Ok(Some(stored)) => {
                    copy.stored = stored;
                    return Ok(());
                }
                Ok(None) => self.open_copy = None,
                Err(error) => {
                    self.open_copy = None;
                    return Err(error);
                }
            }
        }

        if self.disk.has_databases()? {
            self.begin_copy().await?;
        }
        Ok(())
    }

    /// Follows rules 4 and 5.
    async fn begin_copy(&mut self) -> Result<()> {
        if !self.has_source {
            // From now on, pieces without any marker prove that the store has lost an object.
            self.mark(&Pieces::new()).await?;
            self.has_source = true;
        } else if self.last_copy.number > 0 {
            // If the store is why the last copy has ended, this call names the cause. Litestream would only time out.
            self.reserve().await?;
        }

        let stored = self.upload_whole().await?;
        self.mark(&stored).await?;

        if (self.claim)() || is_planted("prune-without-check") {
            self.delete_puts().await?;
            self.begin_pruning();
        }
        // The next run would restore a put again, and so undo the writes of this one.
        if !self.puts.is_empty() {
            return Err(claim_ended());
        }

        let marked = stored.clone();
        self.open_copy = Some(OpenCopy { stored, marked });
        Ok(())
    }

    async fn upload_whole(&mut self) -> Result<Pieces> {
        for _ in 0..UPLOADS_MAX {
            self.last_copy.number += 1;
            if is_planted("mark-before-snapshot") {
                self.mark(&Pieces::new()).await?;
            }
            let folder = layout::copy_folder(&self.key, self.last_copy);
            if let Some(stored) = self.disk.upload_whole(&folder).await? {
                return Ok(stored);
            }
        }
        let hint = "let the service leave checkpoints to SQLite";
        Err(unavailable(
            "cannot copy the databases: their WAL keeps beginning anew",
            hint,
        ))
    }

    async fn mark(&self, pieces: &Pieces) -> Result<()> {
        let marker = Marker {
            format: Marker::FORMAT,
            pieces: pieces.clone(),
        };
        let content = serde_json::to_vec(&marker).unwrap_or_default();
        self.store
            .write(&layout::marker(&self.key, self.last_copy), content)
            .await
    }

    /// Deletes the oldest put first. If it outlived a newer one, the next run would restore it.
    async fn delete_puts(&mut self) -> Result<()> {
        while let Some(oldest) = self.puts.first() {
            self.store.delete(vec![oldest.object.location.clone()]).await?;
            self.puts.remove(0);
        }
        Ok(())
    }

    /// Deletes the lower copies in the background. Call it only after a check that has followed the marking.
    fn begin_pruning(&mut self) {
        if self.pruning.as_ref().is_none_or(JoinHandle::is_finished) {
            let pruning = prune(self.store.clone(), self.key.clone(), self.last_copy);
            self.pruning = Some(tokio::spawn(pruning));
        }
    }

    /// Makes the marker promise all stored pieces, so that a restore notices if the last ones get lost.
    pub async fn update_marker(&mut self) -> Result<()> {
        let Some(stored) = self.open_copy.as_ref().filter(|copy| copy.stored != copy.marked) else {
            return Ok(());
        };
        let stored = stored.stored.clone();
        self.mark(&stored).await?;
        if let Some(copy) = &mut self.open_copy {
            copy.marked = stored;
        }
        Ok(())
    }

    /// Leaves only the objects that the next run needs. Nothing depends on its success.
    pub async fn tidy_up(&mut self) {
        // Any client can name a key, and one that has stored nothing must leave nothing behind.
        if self.last_copy.number == 0
            && let Some(reservation) = self.reservation.take()
        {
            self.store.delete(vec![reservation]).await.ok();
        }

        self.update_marker().await.ok();
        if let Some(pruning) = self.pruning.take() {
            pruning.await.ok();
        }
        if self.open_copy.is_some() && (self.claim)() {
            prune(self.store.clone(), self.key.clone(), self.last_copy).await;
        }
    }
}

/// Deletes what no run needs once `kept` is the source. A later attempt deletes whatever this one leaves.
async fn prune(store: Store, key: KeyName, kept: CopyId) {
    let is_needless = |path: &Path| match layout::read_key_object(path) {
        Some((_, copy, Role::Reservation)) => copy.run < kept.run,
        Some((_, copy, Role::Surplus)) => copy < kept || (copy == kept && path.extension() == Some("ltx")),
        Some((_, copy, Role::Marker | Role::Piece(..))) => copy < kept,
        None => false,
    };
    let pruned = async {
        let objects = store.list(&layout::key_folder(&key)).await?;
        let paths = objects.into_iter().map(|object| object.location);
        store.delete(paths.filter(is_needless).collect()).await
    };
    if let Err(error) = pruned.await {
        tracing::warn!(
            key = key.as_str(),
            why = error.detail(),
            "cannot delete the key's older copies"
        );
    }
}
