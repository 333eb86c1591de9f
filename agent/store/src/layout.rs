//! The names of a store's objects. `docs/reference/database-store.md` describes them for operators.
//!
//! A name counts only if it is exactly what this module would write. All others are strays, and are ignored.

use std::{
    fmt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use crate::KeyName;

pub(crate) const IDENTITY: &str = "identity/";
pub(crate) const KEYS: &str = "keys/";
pub(crate) const ORDERS: &str = "orders/";
/// The notice of the last release lies here, where each agent looks anyway. No key's name sorts before it.
pub(crate) const RELEASES: &str = "orders/!released/";
/// These lie in a key's folder.
pub(crate) const PIECES: &str = "pieces/";
pub(crate) const DATA: &str = "data/";
pub(crate) const GIVEN: &str = "given/";

/// Numbers are written as their distance from this one, so that the highest is listed first.
pub(crate) const NUMBER_MAX: u64 = 9_999_999_999;
/// The end of the year 2286, in ms since 1970.
const TIME_MAX: u64 = 9_999_999_999_999;

pub(crate) fn to_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).map_or(TIME_MAX, |ms| ms.min(TIME_MAX))
}

pub(crate) fn from_ms(ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(ms.min(TIME_MAX))
}

/// Formats a moment in UTC and with the store's precision, so that `mesh databases restore --at` finds exactly that state.
pub(crate) fn moment_text(moment: SystemTime) -> String {
    format!("{:.3}", jiff::Timestamp::try_from(moment).unwrap_or_default())
}

/// Returns the full name of something in a key's folder.
pub(crate) fn in_key(key: &KeyName, name: impl fmt::Display) -> String {
    format!("{KEYS}{}/{name}", key.segment())
}

/// Undoes [`in_key`].
pub(crate) fn within_key(name: &str) -> &str {
    name.splitn(3, '/').nth(2).unwrap_or_default()
}

fn read_countdown(text: &str) -> Option<u64> {
    NUMBER_MAX.checked_sub(text.parse().ok()?)
}

fn if_written_as<T: fmt::Display>(text: &str, value: T) -> Option<T> {
    (value.to_string() == text).then_some(value)
}

/// The position of a piece among all of its key. A higher one is newer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Place {
    pub run: u64,
    pub number: u64,
}

impl Place {
    fn parse(text: &str) -> Option<Self> {
        let (run, number) = text.split_once('/')?;
        Some(Self {
            run: read_countdown(run)?,
            number: read_countdown(&number.replace('/', ""))?,
        })
    }
}

/// Each thousand pieces get a folder, because a disk lists a folder only as a whole.
impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = NUMBER_MAX - self.number;
        write!(
            f,
            "{:010}/{:07}/{:03}",
            NUMBER_MAX - self.run,
            number / 1_000,
            number % 1_000
        )
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    /// The state of the piece before it. Its name says all, and its object is empty.
    Pin,
    Change,
    /// A whole state, without any data of its own.
    Index,
    /// The index of an empty folder that has no history.
    Deletion,
}

impl Kind {
    const WORDS: [(Self, &str); 4] = [
        (Self::Pin, "pin"),
        (Self::Change, "change"),
        (Self::Index, "index"),
        (Self::Deletion, "deletion"),
    ];

    pub fn is_whole(self) -> bool {
        matches!(self, Self::Index | Self::Deletion)
    }
}

fn word_of<T: PartialEq>(words: &[(T, &'static str)], value: &T) -> &'static str {
    words
        .iter()
        .find(|(known, _)| known == value)
        .map_or("", |(_, word)| word)
}

fn value_of<T: Copy>(words: &[(T, &str)], word: &str) -> Option<T> {
    words.iter().find(|(_, known)| *known == word).map(|(value, _)| *value)
}

/// A listing of these names tells a key's whole history, without a look into any piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct PieceName {
    pub place: Place,
    pub time_ms: u64,
    pub kind: Kind,
    /// `None` for a key's first piece.
    pub before: Option<Place>,
    /// True if every later state of the key descends from the piece before this one.
    pub is_before_final: bool,
}

impl PieceName {
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_prefix(PIECES)?.split('.');
        let place = Place::parse(parts.next()?)?;
        let time_ms = parts.next()?.parse().ok().filter(|time| *time <= TIME_MAX)?;
        let kind = value_of(&Kind::WORDS, parts.next()?)?;
        let before = parts.next()?.split_once('-').and_then(|(run, number)| {
            Some(Place {
                run: read_countdown(run)?,
                number: read_countdown(number)?,
            })
        });

        let name = Self {
            place,
            time_ms,
            kind,
            before,
            is_before_final: parts.next().is_some(),
        };
        if before >= Some(place) {
            return None;
        }
        if_written_as(text, name)
    }

    /// Returns true if its state needs no earlier piece.
    pub fn is_base(&self) -> bool {
        self.kind.is_whole() || self.before.is_none()
    }
}

impl fmt::Display for PieceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = word_of(&Kind::WORDS, &self.kind);
        write!(f, "{PIECES}{}.{}.{kind}.", self.place, self.time_ms)?;
        match self.before {
            Some(Place { run, number }) => write!(f, "{:010}-{:010}", NUMBER_MAX - run, NUMBER_MAX - number)?,
            None => f.write_str("none")?,
        }
        f.write_str(if self.is_before_final { ".final" } else { "" })
    }
}

/// A run has taken this number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reservation {
    pub run: u64,
    pub nonce: u32,
}

impl Reservation {
    pub fn parse(text: &str) -> Option<Self> {
        let (run, nonce) = text.strip_prefix(PIECES)?.split_once(".reserved.")?;
        let reservation = Self {
            run: read_countdown(run)?,
            nonce: u32::from_str_radix(nonce, 16).ok()?,
        };
        if_written_as(text, reservation)
    }
}

impl fmt::Display for Reservation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PIECES}{:010}.reserved.{:08x}", NUMBER_MAX - self.run, self.nonce)
    }
}

/// An object that has blocks of files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Pack {
    Piece(PieceName),
    /// A part of the data of the piece at this place.
    Data(Place, u32),
    /// A part of the data of an order.
    Given(OrderId, u32),
}

impl Pack {
    pub fn parse(text: &str) -> Option<Self> {
        if let Some(piece) = PieceName::parse(text) {
            return Some(Self::Piece(piece));
        }
        let (owner, part) = text.split_once('.')?;
        let pack = match owner.strip_prefix(DATA) {
            Some(place) => Self::Data(Place::parse(place)?, part.parse().ok()?),
            None => Self::Given(OrderId::parse(owner.strip_prefix(GIVEN)?)?, part.parse().ok()?),
        };
        if_written_as(text, pack)
    }
}

impl fmt::Display for Pack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Piece(piece) => piece.fmt(f),
            Self::Data(place, part) => write!(f, "{DATA}{place}.{part}"),
            Self::Given(order, part) => write!(f, "{GIVEN}{order}.{part}"),
        }
    }
}

/// Orders are taken in the order of their ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct OrderId {
    /// Its time in ms since 1970, or more if a waiting order has that.
    pub number: u64,
    pub nonce: u32,
}

impl OrderId {
    pub fn parse(text: &str) -> Option<Self> {
        let (number, nonce) = text.split_once('-')?;
        let id = Self {
            number: number.parse().ok().filter(|number| *number <= TIME_MAX)?,
            nonce: u32::from_str_radix(nonce, 16).ok()?,
        };
        if_written_as(text, id)
    }
}

impl fmt::Display for OrderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:013}-{:08x}", self.number, self.nonce)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OrderKind {
    /// It replaces the whole folder.
    Folder,
    /// It replaces the files that it has.
    Files,
    Deletion,
    /// It orders nothing of the owner, but tells all agents of a deletion.
    Deleted,
}

impl OrderKind {
    const WORDS: [(Self, &str); 4] = [
        (Self::Folder, "folder"),
        (Self::Files, "files"),
        (Self::Deletion, "deletion"),
        (Self::Deleted, "deleted"),
    ];
}

/// An operator's wish for a key. Its text is the object's full name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Order {
    pub id: OrderId,
    pub key: KeyName,
    pub kind: OrderKind,
}

impl Order {
    pub fn folder_of(key: &KeyName) -> String {
        format!("{ORDERS}{}/", key.segment())
    }

    pub fn parse(name: &str) -> Option<Self> {
        let (key, rest) = name.strip_prefix(ORDERS)?.split_once('/')?;
        let (id, kind) = rest.split_once('.')?;
        Some(Self {
            id: OrderId::parse(id)?,
            key: KeyName::parse(key)?,
            kind: value_of(&OrderKind::WORDS, kind)?,
        })
    }
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = word_of(&OrderKind::WORDS, &self.kind);
        write!(f, "{}{}.{kind}", Self::folder_of(&self.key), self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_names_keep_their_meaning() {
        let place = Place { run: 7, number: 1_002 };
        let piece = PieceName {
            place,
            time_ms: 1_800_000_000_123,
            kind: Kind::Change,
            before: Some(Place { run: 7, number: 1_001 }),
            is_before_final: true,
        };
        let id = OrderId { number: 5, nonce: 255 };
        for (name, pack) in [
            (
                "pieces/9999999992/9999998/997.1800000000123.change.9999999992-9999998998.final",
                Pack::Piece(piece),
            ),
            ("data/9999999992/9999998/997.3", Pack::Data(place, 3)),
            ("given/0000000000005-000000ff.0", Pack::Given(id, 0)),
        ] {
            assert_eq!(Pack::parse(name), Some(pack));
            for stray in [".tmp", " (1)", "#1", "/.keep"] {
                assert_eq!(Pack::parse(&format!("{name}{stray}")), None);
            }
        }

        let reservation = Reservation::parse("pieces/9999999992.reserved.000000ff");
        assert_eq!(reservation, Some(Reservation { run: 7, nonce: 255 }));
        let order = Order::parse("orders/a_2eb/0000000000005-000000ff.files").unwrap();
        assert_eq!(
            (order.key.key(), order.id, order.kind),
            (b"a.b".to_vec(), id, OrderKind::Files)
        );
    }
}
