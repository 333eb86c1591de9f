//! The table of formats: everything that one release writes and another may read, and in which versions.
//!
//! To change an encoding, add a version at the end of its format's row, with the feature level that is open and with
//! both conversions. Below that level the version before is written, which is what older nodes read. Writers that name no
//! level ([`encode`](super::encode)) write the first version: have them name the mesh's.
//!
//! Enums need no new version: they grow by variants at their end, which are used from a feature level on. That is also how
//! idempotency keys and the cluster's own audit chain grow. Both are encoded again later to be hashed, without their level.

use super::Error;

/// A format of what is stored, replicated or handed out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Format {
    /// A log entry of the state machine ([`crate::Entry`]).
    Entry,
    /// A current record ([`crate::Record`]).
    Record,
    /// A remembered idempotency key.
    Idempotency,
    /// A request that waits for approval, as it is hashed.
    Request,
    /// All of one revision ([`crate::Unit`]).
    Unit,
    /// The head of the mesh state: position, time, chain.
    Head,
    /// A record or audit entry of the cluster partition.
    Cluster,
    /// A row of the log, around whatever the entry holds.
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
    /// The layout of a store of consensus.
    Store,
    /// The file that names the owner of a data directory.
    Directory,
    /// An export of the audit trail.
    AuditExport,
    /// The file in which the SDK keeps a map of shards.
    ShardMap,
    /// A message between clusters, or between a cluster and the witness.
    Link,
    /// The file that holds the state of the witness.
    Witness,
}

/// Turns a payload of one version into a payload of the version beside it.
type Convert = fn(&[u8]) -> Result<Vec<u8>, String>;

/// A version of a format.
pub(super) struct Version {
    number: u8,
    /// The feature level from which on it is written.
    level: u32,
    /// Makes a payload of the version before one of this version; the oldest has none.
    pub(super) to_newer: Option<Convert>,
    /// Makes a payload of this version one of the version before; the oldest has none.
    pub(super) to_older: Option<Convert>,
}

const FIRST: Version = Version {
    number: 1,
    level: 1,
    to_newer: None,
    to_older: None,
};

/// A second version of records for this crate's unit tests, in which the first has one byte more in front.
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
    /// The first byte of a frame, never reused; 0 for files and tokens that are no frames of the codec. Two formats may
    /// share a byte, since a reader knows which of them it expects.
    byte: u8,
    /// For messages: "the backup has version 2".
    name: &'static str,
    /// Every version that is read, oldest first. The last is the one that this program's types encode to.
    versions: &'static [Version],
}

impl Format {
    /// The table.
    ///
    /// A conversion sees a payload, not its type: a format whose payloads are of several types is split into two rows with
    /// one first byte before one of the types changes. What is no frame of the codec is converted where it is read.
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
            Self::LogRow => row(0, "the row of the log", &[FIRST]),
            Self::Store => row(0, "the store", &[FIRST]),
            Self::Directory => row(0, "the data directory", &[FIRST]),
            Self::AuditExport => row(0, "the export", &[FIRST]),
            Self::ShardMap => row(0, "the map of shards", &[FIRST]),
        }
    }

    /// The version that is written at a feature level.
    #[must_use]
    pub fn version(self, level: u32) -> u8 {
        self.split_at(level).0
    }

    /// Checks that this program reads a version.
    ///
    /// # Errors
    /// [`Error::Version`], which says what to do.
    pub fn check(self, version: u64) -> Result<(), Error> {
        self.after(version).map(drop)
    }

    /// The feature levels at which the format came to be written otherwise, newest first.
    pub(crate) fn levels(self) -> impl Iterator<Item = u32> {
        self.row().versions.iter().rev().map(|version| version.level)
    }

    pub(super) const fn byte(self) -> u8 {
        self.row().byte
    }

    /// The version that is written at a level, and all later ones.
    pub(super) fn split_at(self, level: u32) -> (u8, &'static [Version]) {
        let versions = self.row().versions;
        let allowed = versions.iter().take_while(|version| version.level <= level).count();
        let (written, later) = versions.split_at(allowed);
        (written.last().map_or(FIRST.number, |version| version.number), later)
    }

    /// All versions after one that was found.
    pub(super) fn after(self, found: u64) -> Result<&'static [Version], Error> {
        let versions = self.row().versions;
        let at = versions.iter().position(|known| u64::from(known.number) == found);
        let at = at.ok_or(Error::Version { format: self, found })?;
        Ok(&versions[at + 1..])
    }

    /// Says that a version is not read, and what to do about it.
    pub(super) fn unknown(self, found: u64) -> String {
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
