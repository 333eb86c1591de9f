//! Verifies the audit trail without trusting the node that serves it.
//!
//! The trail is a hash chain over the canonical bytes of every revision (`statemachine::audit`). Leaders sign
//! checkpoints of it. [`verify`] reads the whole trail and detects:
//!
//! - a record that was altered, omitted, added or moved;
//! - a record whose readable form differs from its canonical bytes;
//! - a checkpoint with a wrong signature, signer or hash;
//! - given an earlier exported checkpoint, a trail that was truncated or rewritten as a whole.
//!
//! A checkpoint counts only if a node of the cluster that was active at its revision signed it.
//!
//! Only the hashed bytes are proof. The readable form must not contradict them in any value or code, including the
//! changed records. Human-readable text depends on the release that wrote it, and is not verified.
//!
//! Verification cannot detect changes that a quorum of nodes made after the caller's last exported checkpoint.

mod chain;
mod export;
mod merge;
mod shown;
mod signature;
mod timelines;

use std::collections::BTreeMap;

use proto::v1::{AuditCheckpoint, AuditRecord, ListAuditCheckpointsRequest, ListAuditRecordsRequest};
use statemachine::Position;
use tonic::Code;

use crate::{Client, Error, Result};
use chain::{Chain, Fault};
pub use export::{Export, Range, verify_export};
pub use merge::Merge;
pub use signature::Signers;
use timelines::Timelines;

/// Records per page. Even with canonical bytes, a page stays far below the response limit.
const PAGE: u32 = 200;
/// Maximum number of checkpoints held in memory. At one per 1,000 records, this covers 100 million records.
const CHECKPOINTS_MAX: usize = 100_000;

/// Maximum number of attempts if the trail is compacted while it is read.
const TRIES_MAX: u32 = 3;

/// The result of a successful verification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The mesh's id.
    pub mesh: String,
    /// The oldest revision that was checked; 1 if nothing was pruned.
    pub first_revision: u64,
    /// The newest revision that was checked.
    pub last_revision: u64,
    /// The number of records checked.
    pub records: u64,
    /// The chain's hash after the newest record, in hex.
    pub head: String,
    /// The number of checkpoints whose hash matched, and whose signature is valid if `signatures_checked`.
    pub checkpoints: u64,
    /// The newest revision that a verified checkpoint covers, if any.
    pub covered_through: Option<u64>,
    /// True if the chain starts at revision 1 or directly after a checkpoint. Otherwise only later checkpoints vouch
    /// for the hash before the oldest record.
    pub anchored: bool,
    /// False if no CA was given, so that signatures could not be checked.
    pub signatures_checked: bool,
    /// The number of exported checkpoints that match the chain.
    pub exported_matched: u64,
    /// The number of exported checkpoints before the oldest record. Only their signatures could be checked.
    pub exported_pruned: u64,
    /// The newest verified checkpoint, to keep outside the mesh.
    pub newest_checkpoint: Option<AuditCheckpoint>,
    /// The number of records whose `detail` differs from this release's wording. Another release wrote it, or it was
    /// altered.
    pub reworded: u64,
}

/// Reads and verifies the whole trail.
///
/// `ca` is the mesh's CA (PEM). Without it, hashes are compared but signatures are not checked. `exported` are
/// checkpoints that were kept outside the mesh. `progress` receives the last verified revision and the final one.
///
/// # Errors
/// `audit_broken` with the revision and the fault; `invalid_argument` for an unusable CA; or the error of a call.
pub async fn verify(
    client: &Client,
    ca: Option<&[u8]>,
    exported: &[AuditCheckpoint],
    mut progress: impl FnMut(u64, u64),
) -> Result<Report> {
    let mut tries = 0;
    loop {
        tries += 1;
        let outcome = verify_once(client, ca, exported, &mut progress).await;
        // Concurrent compaction may move the start of the trail. If so, read it again from the new start.
        let has_moved = match &outcome {
            Ok(report) => report.first_revision > 1 && !report.anchored,
            Err(error) => error.code() == "compacted",
        };
        if !has_moved || tries == TRIES_MAX {
            return outcome;
        }
    }
}

async fn verify_once(
    client: &Client,
    ca: Option<&[u8]>,
    exported: &[AuditCheckpoint],
    progress: &mut impl FnMut(u64, u64),
) -> Result<Report> {
    let mesh = client.get_status(Default::default()).await?.message.mesh;
    let signers = ca.map(|ca| Signers::new(ca, &mesh)).transpose()?;
    // List the checkpoints first, so that the trail contains all of them.
    let listed = list_checkpoints(client, |_| {}).await?;
    let mut verification = Verification::new(mesh, signers, listed, exported)?;
    let mut cursor = String::new();
    loop {
        let request = ListAuditRecordsRequest {
            limit: PAGE,
            cursor,
            include_canonical: true,
            ..Default::default()
        };
        let page = client.list_audit_records(request).await?.message;
        for record in &page.items {
            verification.verify_record(record)?;
        }
        if let Some(last) = page.items.last() {
            progress(last.revision, page.revision);
        }
        if page.next_cursor.is_empty() {
            return verification.finish(page.revision);
        }
        if page.items.is_empty() {
            return Err(broken_trail(
                verification.chain.last_revision(),
                "the listing has a next page, but returned no records",
            ));
        }
        cursor = page.next_cursor;
    }
}

/// Lists the checkpoints. After each page, `select` may remove some of those that were listed so far.
async fn list_checkpoints(client: &Client, select: impl Fn(&mut Vec<AuditCheckpoint>)) -> Result<Vec<AuditCheckpoint>> {
    let mut all = Vec::new();
    let mut cursor = String::new();
    loop {
        let request = ListAuditCheckpointsRequest { limit: 1_000, cursor };
        let page = client.list_audit_checkpoints(request).await?.message;
        let empty = page.items.is_empty();
        all.extend(page.items);
        select(&mut all);
        if all.len() > CHECKPOINTS_MAX {
            return Err(broken_trail(0, "the number of checkpoints exceeds the limit"));
        }
        if page.next_cursor.is_empty() || empty {
            return Ok(all);
        }
        cursor = page.next_cursor;
    }
}

/// The state of a running verification. Does no I/O.
struct Verification {
    mesh: String,
    signers: Option<Signers>,
    chain: Chain,
    timelines: Timelines,
    /// Checkpoints that the chain has not reached yet, by revision; the flag marks exported ones.
    pending_checkpoints: BTreeMap<u64, Vec<(AuditCheckpoint, bool)>>,
    counts: Counts,
}

#[derive(Default)]
struct Counts {
    checkpoints: u64,
    exported_matched: u64,
    exported_pruned: u64,
    covered_through: Option<u64>,
    anchored: bool,
    newest: Option<AuditCheckpoint>,
    reworded: u64,
}

impl Verification {
    fn new(
        mesh: String,
        signers: Option<Signers>,
        listed: Vec<AuditCheckpoint>,
        exported: &[AuditCheckpoint],
    ) -> Result<Self> {
        let mut ahead: BTreeMap<u64, Vec<(AuditCheckpoint, bool)>> = BTreeMap::new();
        let exported = exported.iter().cloned().map(|checkpoint| (checkpoint, true));
        for (checkpoint, is_exported) in listed.into_iter().map(|checkpoint| (checkpoint, false)).chain(exported) {
            ahead
                .entry(checkpoint.revision)
                .or_default()
                .push((checkpoint, is_exported));
        }
        Ok(Self {
            mesh,
            signers,
            chain: Chain::default(),
            timelines: Timelines::default(),
            pending_checkpoints: ahead,
            counts: Counts::default(),
        })
    }

    fn verify_record(&mut self, record: &AuditRecord) -> Result<()> {
        let first = self.chain.is_empty();
        let link = self.chain.extend(record);
        let link = link.map_err(|fault| fault_error(record.revision, fault))?;
        self.counts.reworded += u64::from(link.is_reworded);
        self.timelines.record_timelines(&link.unit);
        if first {
            self.counts.anchored = record.revision == 1;
            self.verify_pruned(record.revision, link.unit.parent, &record.previous_hash)?;
        }
        for (checkpoint, exported) in self.pending_checkpoints.remove(&record.revision).unwrap_or_default() {
            self.verify_signature(&checkpoint, Some(link.unit.position), Some(link.unit.stamp.wall_ms))?;
            if checkpoint.hash != link.hash {
                return Err(broken_trail(
                    record.revision,
                    &describe_mismatch(&checkpoint, exported, &link.hash),
                ));
            }
            self.count_checkpoint(checkpoint, exported);
        }
        Ok(())
    }

    /// Checks the checkpoints before the oldest record. Their records were pruned, but one directly before it anchors
    /// the chain.
    fn verify_pruned(&mut self, first: u64, parent: Position, previous_hash: &str) -> Result<()> {
        let kept = self.pending_checkpoints.split_off(&first);
        let pruned = std::mem::replace(&mut self.pending_checkpoints, kept);
        for (revision, checkpoints) in pruned {
            for (checkpoint, exported) in checkpoints {
                self.verify_signature(&checkpoint, (revision + 1 == first).then_some(parent), None)?;
                if revision + 1 == first {
                    if checkpoint.hash != previous_hash {
                        return Err(broken_trail(
                            revision,
                            &describe_mismatch(&checkpoint, exported, previous_hash),
                        ));
                    }
                    self.counts.anchored = true;
                    self.count_checkpoint(checkpoint, exported);
                } else if exported {
                    self.counts.exported_pruned += 1;
                }
            }
        }
        Ok(())
    }

    /// Verifies a checkpoint's signature. `position` is the signed position, if the trail contains it.
    fn verify_signature(
        &mut self,
        checkpoint: &AuditCheckpoint,
        position: Option<Position>,
        wall_ms: Option<u64>,
    ) -> Result<()> {
        let Some(signers) = &self.signers else {
            return Ok(());
        };
        let cluster = signers
            .signing_cluster(checkpoint, wall_ms)
            .map_err(|reason| broken_trail(checkpoint.revision, &format!("the checkpoint {reason}")))?;
        if let Some(position) = position {
            self.timelines.record_signer(position, cluster);
        }
        Ok(())
    }

    fn count_checkpoint(&mut self, checkpoint: AuditCheckpoint, exported: bool) {
        if exported {
            self.counts.exported_matched += 1;
        } else {
            self.counts.checkpoints += 1;
        }
        self.counts.covered_through = Some(checkpoint.revision);
        self.counts.newest = Some(checkpoint);
    }

    /// Finishes the verification of a file. Unlike [`Self::finish`], ignores exported checkpoints beyond its end.
    fn finish_file(mut self, revision: u64) -> Result<Report> {
        let later = self.pending_checkpoints.split_off(&revision.saturating_add(1));
        let has_own_checkpoints = later.values().flatten().any(|(_, is_exported)| !is_exported);
        if has_own_checkpoints {
            return Err(broken_trail(
                revision,
                "the file has checkpoints for revisions that it does not contain",
            ));
        }
        self.finish(revision)
    }

    /// Finishes the verification. `revision` is the last revision according to the listing.
    fn finish(self, revision: u64) -> Result<Report> {
        if let Some((revision, why)) = self.timelines.first_fault() {
            return Err(broken_trail(revision, &why));
        }
        let last = self.chain.last_revision();
        if let Some((checkpoint_revision, _)) = self.pending_checkpoints.first_key_value() {
            return Err(broken_trail(
                last,
                &format!("the trail ends here, but a checkpoint vouches for revision {checkpoint_revision}"),
            ));
        }
        if last != revision {
            return Err(broken_trail(
                last,
                &format!("the trail ends here, but the mesh is at revision {revision}"),
            ));
        }
        Ok(Report {
            mesh: self.mesh,
            first_revision: self.chain.first_revision(),
            last_revision: last,
            records: self.chain.len(),
            head: self.chain.head(),
            checkpoints: self.counts.checkpoints,
            covered_through: self.counts.covered_through,
            anchored: self.counts.anchored,
            signatures_checked: self.signers.is_some(),
            exported_matched: self.counts.exported_matched,
            exported_pruned: self.counts.exported_pruned,
            newest_checkpoint: self.counts.newest,
            reworded: self.counts.reworded,
        })
    }
}

fn describe_mismatch(checkpoint: &AuditCheckpoint, exported: bool, actual: &str) -> String {
    let subject = if exported {
        "the exported checkpoint"
    } else {
        "the checkpoint"
    };
    format!("{subject} has hash {}, but the chain has {actual}", checkpoint.hash)
}

fn fault_error(revision: u64, fault: Fault) -> Error {
    match fault {
        Fault::Broken(reason) => broken_trail(revision, &reason),
        Fault::Unreadable(why) => Error::invalid(
            format!("revision {revision} matches its hash, but cannot be read by this release: {why}"),
            "verify with the release that wrote it, or a later one",
        ),
    }
}

fn broken_trail(revision: u64, reason: &str) -> Error {
    Error::local(
        "audit_broken",
        Code::DataLoss,
        format!("the audit trail is broken at revision {revision}: {reason}"),
        "compare with another node (`--endpoints`), keep the data directories, and find out who could write to them",
    )
}

#[cfg(test)]
mod tests;
