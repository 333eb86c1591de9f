//! The content of the store's objects. An intruder may have made it up, so nothing here is trusted.
//!
//! ```text
//! object      "MKF1", XXH3 of the name and the rest, the size of the payload, the payload in LZ4
//! pack        a payload of blocks
//! piece       a payload of a `Head`, its `PackRecord`s and its `EntryRecord`s, each after its length, and then blocks
//! ```

use std::collections::HashMap;

use bytes::Bytes;
use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};
use prost::Message;
use twox_hash::XxHash3_64;

use crate::{
    FileName,
    buffer::Buffer,
    layout::{OrderId, Pack},
    tree::{
        BLOCK_BYTES, Before, Block, Content, FILE_BYTES_MAX, File, Hash, Node, PACK_BYTES, PackSize, Size, Stamp, Tree,
    },
};

const MAGIC: &[u8; 4] = b"MKF1";
/// The offsets of an object's parts.
const CHECKSUM_AT: usize = 4;
const SIZE_AT: usize = 12;
const PAYLOAD_AT: usize = 16;
/// The changes between two trees that are at their limits fit into this.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 256 << 20;
/// LZ4 cannot make anything smaller than this part of it.
const COMPRESSION_MAX: usize = 256;

/// The reason why an object cannot be used, as the end of a sentence about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Flaw {
    #[error("is missing")]
    Missing,
    #[error("fails its checksum")]
    Checksum,
    #[error("has a content that no agent writes")]
    Malformed,
}

impl From<prost::DecodeError> for Flaw {
    fn from(_: prost::DecodeError) -> Self {
        Self::Malformed
    }
}

fn require(is_true: bool) -> Result<(), Flaw> {
    is_true.then_some(()).ok_or(Flaw::Malformed)
}

pub(crate) fn checksum(name: &str, rest: &[u8]) -> [u8; 8] {
    XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(name.as_bytes()), rest).to_le_bytes()
}

/// Makes an object of a payload.
pub(crate) fn seal(name: &str, payload: &[u8]) -> Bytes {
    let mut object = Buffer::zeroed(PAYLOAD_AT + get_maximum_output_size(payload.len()));
    let Ok(compressed_bytes) = compress_into(payload, &mut object[PAYLOAD_AT..]) else {
        unreachable!("the object has room for the longest result");
    };
    object.truncate(PAYLOAD_AT + compressed_bytes);

    object[SIZE_AT..PAYLOAD_AT].copy_from_slice(&(payload.len() as u32).to_le_bytes());
    let sum = checksum(name, &object[SIZE_AT..]);
    object[CHECKSUM_AT..SIZE_AT].copy_from_slice(&sum);
    object[..CHECKSUM_AT].copy_from_slice(MAGIC);
    object.into()
}

/// Returns an object's payload.
pub(crate) fn unseal(name: &str, object: &[u8]) -> Result<Bytes, Flaw> {
    let parts = object.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk::<8>);
    let (sum, rest) = parts.ok_or(Flaw::Checksum)?;
    if *sum != checksum(name, rest) {
        return Err(Flaw::Checksum);
    }

    let (size, compressed) = rest.split_first_chunk().ok_or(Flaw::Malformed)?;
    let size = u32::from_le_bytes(*size) as usize;
    require(size <= PAYLOAD_BYTES_MAX.min(rest.len() * COMPRESSION_MAX))?;

    let mut payload = Buffer::zeroed(size);
    require(decompress_into(compressed, &mut payload).is_ok_and(|length| length == size))?;
    Ok(payload.into())
}

#[derive(Message)]
struct Head {
    #[prost(uint64, tag = "1")]
    packs: u64,
    #[prost(uint64, tag = "2")]
    entries: u64,
    #[prost(uint64, tag = "3")]
    changed_ms: u64,
    /// The ids of [`Tree::taken`], with a space after each. Only a whole state has them.
    #[prost(string, tag = "4")]
    taken: String,
}

#[derive(Message)]
struct PackRecord {
    /// Its name in the key's folder.
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint32, tag = "2")]
    bytes: u32,
}

const GONE: u32 = 0;
const FOLDER: u32 = 1;
const LINK: u32 = 2;
const FILE: u32 = 3;

#[derive(Message)]
struct EntryRecord {
    #[prost(bytes, tag = "1")]
    name: Vec<u8>,
    #[prost(uint32, tag = "2")]
    kind: u32,
    #[prost(uint32, tag = "3")]
    mode: u32,
    #[prost(sint64, tag = "4")]
    seconds: i64,
    #[prost(uint32, tag = "5")]
    nanoseconds: u32,
    #[prost(bytes, tag = "6")]
    target: Vec<u8>,
    #[prost(uint64, tag = "7")]
    bytes: u64,
    #[prost(uint64, tag = "8")]
    link: u64,
    #[prost(bool, tag = "9")]
    is_database: bool,
    /// Four numbers for each span of blocks that differ from those of the former file of this name: the first block, their
    /// count, their pack among this piece's from 1 on or else 0 for zeros, and their offset in it.
    #[prost(uint32, repeated, tag = "10")]
    spans: Vec<u32>,
    /// Only the cache has these: the hashes of all blocks, and the inode and the time of change of the file's stamp.
    #[prost(bytes, tag = "14")]
    hashes: Vec<u8>,
    #[prost(uint64, repeated, tag = "15")]
    stamp: Vec<u64>,
}

/// The reader for whom a tree is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    Store,
    /// It also needs what is known of the local files.
    Cache,
}

/// The entries of one piece, before their packs have names.
#[derive(Default)]
pub(crate) struct Records {
    entries: Vec<u8>,
    count: u64,
    /// The tree's index of each pack that the entries need, and the reverse.
    packs: Vec<u32>,
    pack_numbers: HashMap<u32, u32>,
    is_whole: bool,
}

impl Records {
    pub fn whole(tree: &Tree, audience: Audience) -> Self {
        let mut records = Self {
            is_whole: true,
            ..Self::default()
        };
        for (name, node) in tree.iter() {
            let mut record = records.describe(name, node, &[]);
            if audience == Audience::Cache
                && let Some(stamp) = node.stamp
            {
                record.hashes = Vec::from_iter(node.blocks().iter().map(|block| block.hash)).into_flattened();
                record.stamp = vec![stamp.inode, stamp.changed.0.cast_unsigned(), stamp.changed.1.into()];
            }
            records.push(&record);
        }
        records
    }

    /// Returns `None` if nothing that is stored has changed.
    pub fn changes(tree: &Tree, before: &Before) -> Option<Self> {
        let mut records = Self::default();
        for (name, former) in before {
            let Some(node) = tree.get(name) else {
                if former.is_some() {
                    records.push(&blank_record(name));
                }
                continue;
            };
            let record = records.describe(name, node, former.as_ref().map_or(&[], Node::blocks));
            if !record.spans.is_empty() || former.as_ref().is_none_or(|former| facts(former) != facts(node)) {
                records.push(&record);
            }
        }
        (records.count > 0).then_some(records)
    }

    fn push(&mut self, record: &EntryRecord) {
        self.entries.extend(record.encode_length_delimited_to_vec());
        self.count += 1;
    }

    fn describe(&mut self, name: &FileName, node: &Node, former: &[Block]) -> EntryRecord {
        let mut record = EntryRecord {
            mode: node.mode,
            seconds: node.modified.0,
            nanoseconds: node.modified.1,
            ..blank_record(name)
        };
        match &node.content {
            Content::Folder => record.kind = FOLDER,
            Content::Link(target) => {
                record.kind = LINK;
                record.target.clone_from(target);
            }
            Content::File(file) => {
                record.kind = FILE;
                record.bytes = file.bytes;
                record.link = file.link;
                record.is_database = file.is_database;
                record.spans = self.spans(file, former);
            }
        }
        record
    }

    fn spans(&mut self, file: &File, former: &[Block]) -> Vec<u32> {
        let mut spans = Vec::new();
        let mut former = former.iter().filter(|old| file.bytes_of(old.number) > 0).peekable();
        for block in &file.blocks {
            while let Some(old) = former.next_if(|old| old.number < block.number) {
                add_to_spans(&mut spans, old.number, 0, 0);
            }
            let old = former.next_if(|old| old.number == block.number);
            if old.is_none_or(|old| (old.pack, old.offset) != (block.pack, block.offset)) {
                let pack = *self.pack_numbers.entry(block.pack).or_insert_with(|| {
                    self.packs.push(block.pack);
                    self.packs.len() as u32
                });
                add_to_spans(&mut spans, block.number, pack, block.offset);
            }
        }
        former.for_each(|old| add_to_spans(&mut spans, old.number, 0, 0));
        spans.into_flattened()
    }

    /// Returns the payload. All of the tree's packs must have their names by now.
    pub fn into_payload(self, tree: &Tree, data: &[u8]) -> Buffer {
        let mut head = Head {
            packs: self.packs.len() as u64,
            entries: self.count,
            changed_ms: tree.changed_ms,
            taken: String::new(),
        };
        if self.is_whole {
            head.taken = String::from_iter(tree.taken.iter().map(|order| format!("{order} ")));
        }

        let mut payload = Buffer::default();
        payload.extend_from_slice(&head.encode_length_delimited_to_vec());
        for index in self.packs {
            let PackSize { name, bytes } = tree.packs[index as usize];
            let name = name.to_string();
            payload.extend_from_slice(&PackRecord { name, bytes }.encode_length_delimited_to_vec());
        }
        payload.extend_from_slice(&self.entries);
        payload.extend_from_slice(data);
        payload
    }
}

fn blank_record(name: &FileName) -> EntryRecord {
    EntryRecord {
        name: name.as_bytes().to_vec(),
        ..EntryRecord::default()
    }
}

/// Returns all that is stored of an entry, but for its blocks.
fn facts(node: &Node) -> impl PartialEq {
    let content = match &node.content {
        Content::File(file) => Ok((file.bytes, file.link, file.is_database)),
        other => Err(other),
    };
    (node.mode, node.modified, content)
}

fn add_to_spans(spans: &mut Vec<[u32; 4]>, number: u32, pack: u32, offset: u32) {
    match spans.last_mut() {
        Some([first, count, last_pack, start])
            if *first + *count == number
                && *last_pack == pack
                && (pack == 0 || *start + *count * BLOCK_BYTES as u32 == offset) =>
        {
            *count += 1;
        }
        Some(_) | None => spans.push([number, 1, pack, offset]),
    }
}

/// Builds a state from its pieces, oldest first.
#[derive(Default)]
pub(crate) struct Reader {
    pub tree: Tree,
    pack_indexes: HashMap<Pack, u32>,
}

impl Reader {
    /// Applies a piece to the tree, and returns its data. After a flaw, the tree is of no use.
    pub fn apply(&mut self, mut payload: Bytes, audience: Audience) -> Result<Bytes, Flaw> {
        let head = Head::decode_length_delimited(&mut payload)?;
        self.tree.changed_ms = head.changed_ms;
        for order in head.taken.split_terminator(' ') {
            self.tree.note_taken(OrderId::parse(order).ok_or(Flaw::Malformed)?);
        }

        let mut packs = Vec::new();
        for _ in 0..head.packs {
            let PackRecord { name, bytes } = PackRecord::decode_length_delimited(&mut payload)?;
            let name = Pack::parse(&name).ok_or(Flaw::Malformed)?;
            packs.push(*self.pack_indexes.entry(name).or_insert_with(|| {
                self.tree.packs.push(PackSize { name, bytes });
                self.tree.packs.len() as u32 - 1
            }));
        }

        for _ in 0..head.entries {
            let record = EntryRecord::decode_length_delimited(&mut payload)?;
            let name = FileName::new(&record.name).ok_or(Flaw::Malformed)?;
            let node = self.node_of(&name, record, &packs, audience)?;
            require(self.tree.try_set(&name, node))?;
            // A piece may add its new entries before it removes the old ones.
            require(self.tree.size().excess(2).is_none())?;
        }
        Ok(payload)
    }

    fn node_of(
        &self,
        name: &FileName,
        record: EntryRecord,
        packs: &[u32],
        audience: Audience,
    ) -> Result<Option<Node>, Flaw> {
        let mut content = match record.kind {
            GONE => return Ok(None),
            FOLDER => Content::Folder,
            LINK if (1..4_096).contains(&record.target.len()) && !record.target.contains(&0) => {
                Content::Link(record.target)
            }
            FILE if record.bytes <= FILE_BYTES_MAX => {
                let former = self.tree.get(name).map_or(&[][..], Node::blocks);
                Content::File(File {
                    bytes: record.bytes,
                    link: record.link,
                    is_database: record.is_database,
                    blocks: merge(former, &record.spans, record.bytes, packs)?,
                })
            }
            _ => return Err(Flaw::Malformed),
        };
        require(record.nanoseconds < 1_000_000_000)?;
        let modified = (record.seconds, record.nanoseconds);

        let mut stamp = None;
        if audience == Audience::Cache
            && let Content::File(file) = &mut content
            && let [inode, seconds, nanoseconds] = record.stamp[..]
        {
            let (hashes, _): (&[Hash], _) = record.hashes.as_chunks();
            for (block, hash) in file.blocks.iter_mut().zip(hashes) {
                block.hash = *hash;
            }
            stamp = Some(Stamp {
                inode,
                bytes: file.bytes,
                modified,
                changed: (seconds.cast_signed(), nanoseconds as u32),
            });
        }
        Ok(Some(Node {
            mode: record.mode,
            modified,
            content,
            stamp,
            is_settled: true,
        }))
    }
}

/// Returns the blocks of a file of this size. The blocks of the spans replace the former blocks of the same numbers.
fn merge(former: &[Block], spans: &[u32], bytes: u64, packs: &[u32]) -> Result<Vec<Block>, Flaw> {
    let end_of_file = bytes.div_ceil(BLOCK_BYTES);
    let mut former = former
        .iter()
        .filter(|old| u64::from(old.number) < end_of_file)
        .peekable();
    let mut blocks = Vec::new();
    let mut position = 0;

    let (spans, rest) = spans.as_chunks();
    require(rest.is_empty())?;
    for &[first, count, pack, offset] in spans {
        let end = u64::from(first) + u64::from(count);
        require(count > 0 && position <= first.into() && end <= end_of_file)?;
        position = end;
        while let Some(old) = former.next_if(|old| u64::from(old.number) < end) {
            if old.number < first {
                blocks.push(*old);
            }
        }
        if pack == 0 {
            continue;
        }

        let pack = *packs.get(pack as usize - 1).ok_or(Flaw::Malformed)?;
        require(u64::from(offset) + u64::from(count - 1) * BLOCK_BYTES < PACK_BYTES as u64)?;
        blocks.extend((0..count).map(|index| Block {
            number: first + index,
            pack,
            offset: offset + index * BLOCK_BYTES as u32,
            hash: Hash::default(),
        }));
        let size = Size {
            blocks: blocks.len() as u64,
            ..Size::default()
        };
        require(size.excess(1).is_none())?;
    }
    blocks.extend(former);
    Ok(blocks)
}

/// Returns the data of a piece, without a look at its entries.
pub(crate) fn split_off_data(mut payload: Bytes) -> Result<Bytes, Flaw> {
    let head = Head::decode_length_delimited(&mut payload)?;
    for _ in 0..head.packs.saturating_add(head.entries) {
        let length = prost::decode_length_delimiter(&mut payload)?;
        require(length <= payload.len())?;
        payload = payload.slice(length..);
    }
    Ok(payload)
}
