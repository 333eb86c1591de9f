//! A keeper's share in the agent's exit proof.
//!
//! The lock alone is not enough: if agent and keeper are both killed, it is free before the descendants have ended.
//! So each keeper has one byte after the file's JSON. It makes the file invalid, until one of the two has seen that end.
//! Sentinels of all releases discard an invalid file, and the lease then decides.

use std::{collections::BTreeSet, fs::File, io, os::unix::fs::FileExt as _};

/// Keeps the proof locked until it is dropped.
pub(crate) struct ProofShare {
    pub file: File,
    /// The position of the keeper's byte, if it has one.
    pub mark: Option<u64>,
}

impl ProofShare {
    /// Makes the file invalid, at the first position that is not `taken`.
    pub fn set_mark(&mut self, taken: &BTreeSet<u64>) -> io::Result<()> {
        let mut bytes = vec![0; usize::try_from(self.file.metadata()?.len()).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut bytes, 0)?;
        let last = bytes.iter().rposition(|byte| *byte == b'}');
        let mut position = last.ok_or(io::ErrorKind::InvalidData)? as u64 + 1;
        while taken.contains(&position) {
            position += 1;
        }
        self.file.write_all_at(b"#", position)?;
        self.mark = Some(position);
        Ok(())
    }

    /// Gives the share up. Call it only after all the keeper's descendants have ended.
    pub fn release(self) {
        if let Some(position) = self.mark {
            self.file.write_all_at(b" ", position).ok();
        }
    }
}
