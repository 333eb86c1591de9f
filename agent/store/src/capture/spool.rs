//! The new blocks of one snapshot, until they are stored. They fill packs, of which only the last is in memory.

use std::{fs::File, io, os::unix::fs::FileExt as _, path::PathBuf};

use crate::{
    Result,
    buffer::Buffer,
    error::OnDisk as _,
    tree::{BLOCK_BYTES, PACK_BYTES},
};

pub(crate) struct Spool {
    folder: PathBuf,
    /// It has no name, and has each full pack at a multiple of [`PACK_BYTES`].
    file: Option<File>,
    full_packs: Vec<u32>,
    last_pack: Buffer,
}

impl Spool {
    pub fn new(folder: PathBuf) -> Self {
        Self {
            folder,
            file: None,
            full_packs: Vec::new(),
            last_pack: Buffer::default(),
        }
    }

    /// Returns the block's pack among those of this spool, and its offset.
    pub(super) fn add(&mut self, block: &[u8]) -> Result<(u32, u32)> {
        debug_assert!(block.len() as u64 <= BLOCK_BYTES);
        if self.last_pack.len() + block.len() > PACK_BYTES {
            self.write_last_pack().on_disk("write to", &self.folder)?;
        }
        let offset = self.last_pack.len() as u32;
        self.last_pack.extend_from_slice(block);
        Ok((self.full_packs.len() as u32, offset))
    }

    fn write_last_pack(&mut self) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile_in(&self.folder)?),
        };
        file.write_all_at(&self.last_pack, (self.full_packs.len() * PACK_BYTES) as u64)?;
        self.full_packs.push(self.last_pack.len() as u32);
        self.last_pack.truncate(0);
        Ok(())
    }

    pub fn pack_sizes(&self) -> Vec<u32> {
        let last = (!self.last_pack.is_empty()).then_some(self.last_pack.len() as u32);
        Vec::from_iter(self.full_packs.iter().copied().chain(last))
    }

    pub fn last_pack(&self) -> &[u8] {
        &self.last_pack
    }

    pub fn read(&self, pack: u32) -> Result<Buffer> {
        let Some((file, bytes)) = self.file.as_ref().zip(self.full_packs.get(pack as usize)) else {
            let mut data = Buffer::default();
            data.extend_from_slice(&self.last_pack);
            return Ok(data);
        };

        let mut data = Buffer::zeroed(*bytes as usize);
        let read = file.read_exact_at(&mut data, u64::from(pack) * PACK_BYTES as u64);
        read.on_disk("read from", &self.folder)?;
        Ok(data)
    }
}
