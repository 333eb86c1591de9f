//! The names of a store's objects. `docs/reference/database-store.md` describes them for operators.
//!
//! ```text
//! users/NAMESPACE.CREATED                     the namespace that uses this store
//! keys/KEY/RUN/reserved-NONCE                 a run has taken this number
//! keys/KEY/RUN/COPY/files/FILE/…/N-N.ltx      Litestream's piece N of a database. Piece 1 is the whole database
//! keys/KEY/RUN/COPY/ready                     the copy is complete, and has at least these pieces
//! puts/KEY/ID/FILE                            a database that an operator wants the key's next run to use
//! ```

use std::collections::BTreeMap;

use object_store::path::Path;
use serde::{Deserialize, Serialize};

use crate::names::{FileName, KeyName};

pub(crate) const USERS: &str = "users";
pub(crate) const KEYS: &str = "keys";
pub(crate) const PUTS: &str = "puts";

/// The number of stored pieces of each database.
pub(crate) type Pieces = BTreeMap<FileName, u64>;

/// One folder with a whole copy of a key's databases, and the later commits. A higher one is newer.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CopyId {
    pub run: u64,
    /// Counts the copies of one run.
    pub number: u64,
}

/// The content of the object `ready`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Marker {
    pub format: u32,
    pub pieces: Pieces,
}

impl Marker {
    pub const FORMAT: u32 = 1;
}

/// The meaning of an object under `keys/KEY/RUN`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Reservation,
    Marker,
    Piece(FileName, u64),
    /// A file of Litestream that no restore reads, such as its own snapshot.
    Surplus,
}

pub(crate) fn key_folder(key: &KeyName) -> Path {
    Path::from_iter([KEYS, key.as_str()])
}

pub(crate) fn reservation(key: &KeyName, run: u64) -> Path {
    let nonce: u64 = rand::random();
    format!("{KEYS}/{}/{run:010}/reserved-{nonce:016x}", key.as_str()).into()
}

pub(crate) fn copy_folder(key: &KeyName, CopyId { run, number }: CopyId) -> Path {
    format!("{KEYS}/{}/{run:010}/{number:010}", key.as_str()).into()
}

pub(crate) fn marker(key: &KeyName, copy: CopyId) -> Path {
    format!("{}/ready", copy_folder(key, copy)).into()
}

/// Returns the folder to which Litestream uploads one database of a copy.
pub(crate) fn replica(copy_folder: &Path, file: &FileName) -> Path {
    format!("{copy_folder}/files/{}", file.to_segment()).into()
}

/// Reads the name of an object under `keys/`. Returns `None` if no agent has written it.
pub(crate) fn read_key_object(path: &Path) -> Option<(KeyName, CopyId, Role)> {
    let segments = Vec::from_iter(path.as_ref().split('/'));
    let [KEYS, key, run, rest @ ..] = segments.as_slice() else {
        return None;
    };

    let (number, role) = match rest {
        [name] if name.starts_with("reserved-") => (0, Role::Reservation),
        [number, "ready"] => (number.parse().ok()?, Role::Marker),
        [number, "files", file, rest @ ..] => {
            let piece = FileName::from_segment(file).zip(read_piece_number(rest));
            let role = piece.map_or(Role::Surplus, |(file, piece)| Role::Piece(file, piece));
            (number.parse().ok()?, role)
        }
        _ => return None,
    };
    let run = run.parse().ok()?;
    Some((KeyName::parse(key)?, CopyId { run, number }, role))
}

/// Litestream calls its lowest level `0000` in S3, and `ltx/0` on a disk.
fn read_piece_number(segments: &[&str]) -> Option<u64> {
    let (["0000", name] | ["ltx", "0", name]) = segments else {
        return None;
    };
    let (first, _last) = name.strip_suffix(".ltx")?.split_once('-')?;
    u64::from_str_radix(first, 16).ok()
}

/// Returns the place of a piece in a replica on a disk.
pub(crate) fn local_piece(number: u64) -> String {
    format!("ltx/0/{number:016x}-{number:016x}.ltx")
}

pub(crate) fn puts_folder(key: &KeyName) -> Path {
    Path::from_iter([PUTS, key.as_str()])
}

/// Puts apply in the order of their numbers.
pub(crate) fn put(key: &KeyName, number: u64, file: &FileName) -> Path {
    let nonce: u64 = rand::random();
    format!("{}/{number:010}-{nonce:016x}/{}", puts_folder(key), file.to_segment()).into()
}

/// Reads the name of an object under `puts/`.
pub(crate) fn read_put(path: &Path) -> Option<(KeyName, u64, FileName)> {
    let [PUTS, key, id, file] = Vec::from_iter(path.as_ref().split('/'))[..] else {
        return None;
    };
    let (number, _nonce) = id.split_once('-')?;
    Some((
        KeyName::parse(key)?,
        number.parse().ok()?,
        FileName::from_segment(file)?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_names_keep_their_meaning() {
        let file: FileName = "pb/data.db".parse().unwrap();
        let piece = "000000000000001a-000000000000001a.ltx";
        for (rest, number, role) in [
            ("reserved-00ff00ff00ff00ff".to_owned(), 0, Role::Reservation),
            ("0000000002/ready".to_owned(), 2, Role::Marker),
            (
                format!("0000000002/files/pb!data.db/0000/{piece}"),
                2,
                Role::Piece(file.clone(), 26),
            ),
            (
                format!("0000000002/files/pb!data.db/ltx/0/{piece}"),
                2,
                Role::Piece(file.clone(), 26),
            ),
            (
                format!("0000000002/files/pb!data.db/ltx/0/{piece}.tmp"),
                2,
                Role::Surplus,
            ),
            (format!("0000000002/files/pb!data.db/0009/{piece}"), 2, Role::Surplus),
        ] {
            let path = format!("keys/a_2eb/0000000007/{rest}").into();
            let key = KeyName::of(b"a.b").unwrap();
            assert_eq!(read_key_object(&path), Some((key, CopyId { run: 7, number }, role)));
        }

        let key = KeyName::of(b"acme").unwrap();
        assert_eq!(
            marker(&key, CopyId { run: 7, number: 2 }).as_ref(),
            "keys/acme/0000000007/0000000002/ready"
        );
        assert_eq!(read_put(&put(&key, 3, &file)), Some((key, 3, file)));
        assert_eq!(read_key_object(&"keys/acme/notes.txt".into()), None);
    }
}
