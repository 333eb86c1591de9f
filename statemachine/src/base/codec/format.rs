//! The table of formats that one release writes and another may read, with their versions.
//!
//! To change an encoding, append a version to its format's row, with the unreleased feature level and both conversions.
//! Below that level the previous version is written, so older nodes can still read it. [`encode`](super::encode) always
//! writes the first version, so change its callers to pass the mesh's level.
//!
//! Enums need no new version: append variants, and use them only from a given feature level. Idempotency keys and the
//! cluster's audit chain must grow this way. Both are re-encoded later for hashing, without their level.

use super::Error;

/// A format of data that is stored, replicated or given to clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Format {
    /// A log entry of the state machine ([`crate::Entry`]).
    Entry,
    /// A current record ([`crate::Record`]).
    Record,
    /// A stored idempotency key.
    Idempotency,
    /// A request pending approval, as encoded for hashing.
    Request,
    /// A complete revision ([`crate::Unit`]).
    Unit,
    /// The head of the mesh state: position, time, chain.
    Head,
    /// A record or audit entry of the cluster partition.
    Cluster,
    /// A row of the Raft log, which wraps an entry.
    LogRow,
    /// Raft's own bookkeeping: votes, log ids, membership.
    Raft,
    /// A message between nodes.
    Wire,
    /// A chunk of a snapshot.
    Snapshot,
    /// A part of a backup file ([`crate::backup`]).
    Backup,
    /// Opaque tokens handed to clients: cursors, resume tokens.
    Token,
    /// The layout of a Raft store.
    Store,
    /// The file that names the owner of a data directory.
    Directory,
    /// An export of the audit trail.
    AuditExport,
    /// The file in which the SDK caches a shard map.
    ShardMap,
    /// A message between clusters, or between a cluster and the witness.
    Link,
    /// The file that holds the state of the witness.
    Witness,
    /// Compressed history rows on a node's disk. Written from feature level 4.
    HistoryBlock,
}

/// Converts a payload to an adjacent version.
type Convert = fn(&[u8]) -> Result<Vec<u8>, String>;

/// A version of a format.
pub(super) struct Version {
    number: u8,
    /// The first feature level at which this version is written.
    level: u32,
    /// Converts a payload from the previous version to this one. `None` for the oldest version.
    pub(super) to_newer: Option<Convert>,
    /// Converts a payload from this version to the previous one. `None` for the oldest version.
    pub(super) to_older: Option<Convert>,
}

const FIRST: Version = Version {
    number: 1,
    level: 1,
    to_newer: None,
    to_older: None,
};

/// The version of a shard map with elastic shards. The SDK converts it, and writes the first one for all other maps.
const WITH_RANGES: Version = Version {
    number: 2,
    level: 4,
    ..FIRST
};

/// A second record version for this crate's unit tests. The first version has one extra leading byte.
#[cfg(test)]
const PLANTED: Version = Version {
    number: 2,
    level: 3,
    to_newer: Some(|first| match first {
        [0xaa, rest @ ..] => Ok(rest.to_vec()),
        _ => Err("it does not begin as the first version".to_owned()),
    }),
    to_older: Some(|second| Ok([&[0xaa], second].concat())),
};

/// A row of the table.
struct Row {
    /// The first byte of a frame, never reused. It is 0 for files and tokens that are not codec frames. Two formats may
    /// share a byte, because a reader knows which one it expects.
    byte: u8,
    /// For messages: "the backup has version 2".
    name: &'static str,
    /// Every readable version, oldest first. This build's types encode to the last one.
    versions: &'static [Version],
}

impl Format {
    /// Returns the format's row in the table.
    ///
    /// A conversion sees a payload but not its type. If a format has several payload types, split it into two rows with
    /// the same first byte before changing one type. Data that is not a codec frame is converted by its reader.
    const fn row(self) -> Row {
        const fn row(byte: u8, name: &'static str, versions: &'static [Version]) -> Row {
            Row { byte, name, versions }
        }
        match self {
            Self::Entry => row(1, "the log entry", &[FIRST]),
            #[cfg(not(test))]
            Self::Record => row(2, "the record", &[FIRST]),
            #[cfg(test)]
            Self::Record => row(2, "the record", &[FIRST, PLANTED]),
            Self::Idempotency => row(2, "the idempotency key", &[FIRST]),
            Self::Request => row(2, "the request", &[FIRST]),
            Self::Unit => row(3, "the revision", &[FIRST]),
            Self::Head => row(4, "the head of the state", &[FIRST]),
            Self::Cluster => row(5, "the record of the cluster", &[FIRST]),
            Self::Raft => row(6, "the bookkeeping of consensus", &[FIRST]),
            Self::Wire => row(7, "the message", &[FIRST]),
            Self::Snapshot => row(8, "the piece of a snapshot", &[FIRST]),
            Self::Token => row(9, "the token", &[FIRST]),
            Self::Backup => row(10, "the backup", &[FIRST]),
            Self::Link => row(11, "the message between clusters", &[FIRST]),
            Self::Witness => row(12, "the state of the witness", &[FIRST]),
            Self::HistoryBlock => row(13, "the block of history", &[FIRST]),
            Self::LogRow => row(0, "the row of the log", &[FIRST]),
            Self::Store => row(0, "the store", &[FIRST]),
            Self::Directory => row(0, "the data directory", &[FIRST]),
            Self::AuditExport => row(0, "the export", &[FIRST]),
            Self::ShardMap => row(0, "the map of shards", &[FIRST, WITH_RANGES]),
        }
    }

    /// Returns the version that is written at a feature level.
    #[must_use]
    pub fn version(self, level: u32) -> u8 {
        self.split_at(level).0
    }

    /// Checks that this build can read a version.
    ///
    /// # Errors
    /// Returns [`Error::Version`], whose message includes advice.
    pub fn check(self, version: u64) -> Result<(), Error> {
        self.versions_after(version).map(drop)
    }

    /// Returns the feature levels at which the written version changed, newest first.
    pub(crate) fn levels(self) -> impl Iterator<Item = u32> {
        self.row().versions.iter().rev().map(|version| version.level)
    }

    pub(super) const fn byte(self) -> u8 {
        self.row().byte
    }

    /// Returns the version that is written at a level, and all later versions.
    pub(super) fn split_at(self, level: u32) -> (u8, &'static [Version]) {
        let versions = self.row().versions;
        let allowed = versions.iter().take_while(|version| version.level <= level).count();
        let (written, later) = versions.split_at(allowed);
        (written.last().map_or(FIRST.number, |version| version.number), later)
    }

    /// Returns all versions newer than `found`.
    pub(super) fn versions_after(self, found: u64) -> Result<&'static [Version], Error> {
        let versions = self.row().versions;
        let at = versions.iter().position(|known| u64::from(known.number) == found);
        let at = at.ok_or(Error::Version { format: self, found })?;
        Ok(&versions[at + 1..])
    }

    /// Returns the error message for an unsupported version, with advice.
    pub(super) fn unknown_version_message(self, found: u64) -> String {
        let Row { name, versions, .. } = self.row();
        let number = |version: Option<&Version>| version.map_or(0, |version| u64::from(version.number));
        let (oldest, newest) = (number(versions.first()), number(versions.last()));
        let read = match oldest == newest {
            true => format!("version {newest}"),
            false => format!("versions {oldest} to {newest}"),
        };
        let advice = match found > newest {
            true => "a newer release wrote it, so use that release or a later one",
            false => "an older release wrote it, so open it with a release between the two first",
        };
        format!("{name} has version {found}, and this program reads {read}: {advice}")
    }
}
