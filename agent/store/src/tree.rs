//! The state of a key's folder: its entries, and the place of each block in the store.
//!
//! An agent also notes here what it knows of the local files, so that a snapshot finds their changes. That is never stored.

use std::collections::{BTreeMap, BTreeSet};

use twox_hash::XxHash3_128;

use crate::{
    FileName,
    layout::{OrderId, Pack},
};

pub(crate) const BLOCK_BYTES: u64 = 4_096;
/// The most data in one object.
pub(crate) const PACK_BYTES: usize = 1 << 20;
/// The size of a file, holes included, whose blocks can be numbered.
pub(crate) const FILE_BYTES_MAX: u64 = u32::MAX as u64 * BLOCK_BYTES;
/// A state remembers this many orders. It takes none that is older than all of them.
pub(crate) const TAKEN_MAX: usize = 64;

/// It is all zeros if the block must be stored again.
pub(crate) type Hash = [u8; 16];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Block {
    /// Its position in its file.
    pub number: u32,
    /// An index into [`Tree::packs`].
    pub pack: u32,
    pub offset: u32,
    pub hash: Hash,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct File {
    pub bytes: u64,
    /// Hard links to one file share this number. It is 0 for a file with one name.
    pub link: u64,
    /// True if it begins as a SQLite database does. Only `mesh databases` cares.
    pub is_database: bool,
    /// In the order of their numbers. A block of zeros is left out.
    pub blocks: Vec<Block>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Content {
    Folder,
    /// The target of a symbolic link.
    Link(Vec<u8>),
    File(File),
}

/// Seconds since 1970, and nanoseconds.
pub(crate) type Time = (i64, u32);

/// The facts by which the kernel shows that a local file may have changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub inode: u64,
    pub bytes: u64,
    pub modified: Time,
    pub changed: Time,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Node {
    pub mode: u32,
    pub modified: Time,
    pub content: Content,
    /// The local file's stamp before it was last read.
    pub stamp: Option<Stamp>,
    /// False if the file was so new that a further write may have left the same stamp.
    pub is_settled: bool,
}

impl Node {
    pub fn file(&self) -> Option<&File> {
        match &self.content {
            Content::File(file) => Some(file),
            Content::Folder | Content::Link(_) => None,
        }
    }

    pub fn blocks(&self) -> &[Block] {
        self.file().map_or(&[], |file| &file.blocks)
    }

    pub fn is_folder(&self) -> bool {
        self.content == Content::Folder
    }

    /// Returns true if a local file with this stamp must still have this entry's content.
    pub fn is_proved_by(&self, stamp: Stamp) -> bool {
        self.is_settled && self.stamp == Some(stamp)
    }

    fn size(&self, name: &FileName) -> Size {
        let target = match &self.content {
            Content::Link(target) => target.len(),
            Content::Folder | Content::File(_) => 0,
        };
        Size {
            entries: 1,
            blocks: self.blocks().len() as u64,
            name_bytes: (name.as_bytes().len() + target) as u64,
        }
    }
}

/// The measures of a tree that have limits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub entries: u64,
    pub blocks: u64,
    pub name_bytes: u64,
}

impl Size {
    /// Returns the limit that this size passes by more than `factor`.
    pub fn excess(self, factor: u64) -> Option<&'static str> {
        let limits = [
            (self.entries, 200_000, "200,000 entries"),
            (self.blocks, (16 << 30) / BLOCK_BYTES, "16 GiB of data"),
            (self.name_bytes, 32 << 20, "32 MiB of paths"),
        ];
        let passed = limits.into_iter().find(|(value, max, _)| *value > max * factor);
        passed.map(|(.., limit)| limit)
    }

    fn combine(&mut self, other: Self, with: fn(u64, u64) -> u64) {
        self.entries = with(self.entries, other.entries);
        self.blocks = with(self.blocks, other.blocks);
        self.name_bytes = with(self.name_bytes, other.name_bytes);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PackSize {
    pub name: Pack,
    /// The size of its data, whether still needed or not.
    pub bytes: u32,
}

/// The former entry of each name that has changed.
pub(crate) type Before = BTreeMap<FileName, Option<Node>>;

/// The parent of each entry is a folder of the tree, or the root. So no name leads through a link.
#[derive(Debug, Clone)]
pub(crate) struct Tree {
    entries: BTreeMap<FileName, Node>,
    /// The names of each local file that has a stamp.
    inodes: BTreeSet<(u64, FileName)>,
    size: Size,
    pub packs: Vec<PackSize>,
    /// The last orders that have led to this state.
    pub taken: BTreeSet<OrderId>,
    /// The time of the last change, in ms since 1970.
    pub changed_ms: u64,
    /// It is secret, so that a client cannot make two blocks with one hash.
    pub seed: u64,
}

impl Default for Tree {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            inodes: BTreeSet::new(),
            size: Size::default(),
            packs: Vec::new(),
            taken: BTreeSet::new(),
            changed_ms: 0,
            seed: rand::random(),
        }
    }
}

pub(crate) fn hash(seed: u64, block: &[u8]) -> Hash {
    XxHash3_128::oneshot_with_seed(seed, block).to_le_bytes()
}

impl Tree {
    pub fn get(&self, name: &FileName) -> Option<&Node> {
        self.entries.get(name)
    }

    /// Lists each folder before all that is in it.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&FileName, &Node)> {
        self.entries.iter()
    }

    pub fn size(&self) -> Size {
        self.size
    }

    pub fn names_below(&self, folder: &FileName) -> impl Iterator<Item = &FileName> {
        let start = folder.with_ending(if folder.is_root() { "" } else { "/" });
        let names = self.entries.range(start..).map(|(name, _)| name);
        names.take_while(move |name| name.is_within(folder))
    }

    pub fn names_of(&self, inode: u64) -> impl Iterator<Item = &FileName> {
        let names = self.inodes.range((inode, FileName::root())..);
        names.map_while(move |(found, name)| (*found == inode).then_some(name))
    }

    /// Returns true if an entry may have this name.
    pub fn has_parent_of(&self, name: &FileName) -> bool {
        let parent = name.parent_bytes();
        parent.is_empty() || self.entries.get(parent).is_some_and(Node::is_folder)
    }

    /// Sets or removes one entry, and returns the former one. The caller keeps the rule about parents.
    pub fn replace(&mut self, name: &FileName, node: Option<Node>) -> Option<Node> {
        let stamp = node.as_ref().and_then(|node| node.stamp);
        let former = match node {
            Some(node) => {
                self.size.combine(node.size(name), u64::strict_add);
                self.entries.insert(name.clone(), node)
            }
            None => self.entries.remove(name),
        };

        if let Some(former) = &former {
            self.size.combine(former.size(name), u64::strict_sub);
            if let Some(former_stamp) = former.stamp {
                self.inodes.remove(&(former_stamp.inode, name.clone()));
            }
        }
        if let Some(stamp) = stamp {
            self.inodes.insert((stamp.inode, name.clone()));
        }
        former
    }

    /// Sets or removes an entry, and removes what was in it unless it is still a folder. `before` gets the former entries.
    pub fn set(&mut self, name: &FileName, node: Option<Node>, before: &mut Before) {
        assert!(node.is_none() || self.has_parent_of(name), "{name} has no folder");
        self.replace_with_content(name, node, |name, former| {
            before.entry(name.clone()).or_insert(former);
        });
    }

    /// Sets or removes an entry that a piece describes. Returns false, and changes nothing, if the entry has no folder.
    #[must_use]
    pub fn try_set(&mut self, name: &FileName, node: Option<Node>) -> bool {
        let has_place = node.is_none() || self.has_parent_of(name);
        if has_place {
            self.replace_with_content(name, node, |_, _| {});
        }
        has_place
    }

    fn replace_with_content(
        &mut self,
        name: &FileName,
        node: Option<Node>,
        mut note_former: impl FnMut(&FileName, Option<Node>),
    ) {
        let is_folder = node.as_ref().is_some_and(Node::is_folder);
        let former = self.replace(name, node);
        if !is_folder && former.as_ref().is_some_and(Node::is_folder) {
            for below in Vec::from_iter(self.names_below(name).cloned()) {
                note_former(&below, self.replace(&below, None));
            }
        }
        note_former(name, former);
    }

    pub fn blocks_mut(&mut self, name: &FileName) -> &mut [Block] {
        match self.entries.get_mut(name).map(|node| &mut node.content) {
            Some(Content::File(file)) => &mut file.blocks,
            Some(Content::Folder | Content::Link(_)) | None => &mut [],
        }
    }

    /// Returns the size of the data that this state needs of each pack.
    pub fn needed_bytes(&self) -> Vec<u64> {
        let mut needed = vec![0; self.packs.len()];
        for file in self.entries.values().filter_map(Node::file) {
            for block in &file.blocks {
                needed[block.pack as usize] += file.bytes_of(block.number);
            }
        }
        needed
    }

    /// Forgets the packs that this state does not need.
    pub fn drop_needless_packs(&mut self) {
        let needed = self.needed_bytes();
        let mut kept = Vec::new();
        let mut new_index = Vec::new();
        for (pack, needed) in self.packs.iter().zip(needed) {
            new_index.push(kept.len() as u32);
            if needed > 0 {
                kept.push(*pack);
            }
        }

        self.packs = kept;
        for node in self.entries.values_mut() {
            if let Content::File(file) = &mut node.content {
                for block in &mut file.blocks {
                    block.pack = new_index[block.pack as usize];
                }
            }
        }
    }

    /// Returns true if an order has not been taken, and still may be.
    pub fn is_due(&self, order: OrderId) -> bool {
        let is_forgotten = self.taken.len() >= TAKEN_MAX && self.taken.first() > Some(&order);
        !self.taken.contains(&order) && !is_forgotten
    }

    pub fn note_taken(&mut self, order: OrderId) {
        self.taken.insert(order);
        if self.taken.len() > TAKEN_MAX {
            self.taken.pop_first();
        }
    }
}

impl File {
    /// Only a file's last block can be short.
    pub fn bytes_of(&self, block: u32) -> u64 {
        self.bytes
            .saturating_sub(u64::from(block) * BLOCK_BYTES)
            .min(BLOCK_BYTES)
    }
}
