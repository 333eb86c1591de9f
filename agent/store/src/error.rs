//! The ways in which the work with a store fails.

use std::{fmt::Display, io, path::Path, time::SystemTime};

use crate::layout::{Pack, Place, moment_text};

/// The result of this crate's functions.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The party that can cure a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// A person must correct a setting, or install a program.
    Invalid,
    /// The store has no such key, moment or file.
    NotFound,
    /// An object that a key needs is missing, or has a wrong content.
    Damaged,
    /// The store or the mesh has failed, or has refused a call. That can pass.
    Store,
    /// This machine's disk has failed, or the folder is beyond a limit. That can pass.
    Local,
    /// The run has lost its key or its folder.
    Ended,
}

/// A failure, with its cause and its cure. Neither has a credential.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{detail}")]
pub struct Error {
    kind: ErrorKind,
    detail: String,
    hint: String,
    pub(crate) spoiled: Option<Spoiled>,
    /// True if the key's owner has deleted an object since it was listed.
    pub(crate) is_overtaken: bool,
    last_good_moment: Option<SystemTime>,
}

/// The part of a key's history that may need a damaged object.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Spoiled {
    From(Place),
    /// All pieces from this time on, in ms since 1970.
    Since(u64),
}

impl Error {
    /// Creates an error. `hint` may be empty.
    pub fn new(kind: ErrorKind, detail: impl Into<String>, hint: impl Into<String>) -> Self {
        Self {
            kind,
            detail: detail.into(),
            hint: hint.into(),
            spoiled: None,
            is_overtaken: false,
            last_good_moment: None,
        }
    }

    /// Returns the party that can cure it.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns what has failed, and why.
    #[must_use]
    pub fn detail(&self) -> &str {
        &self.detail
    }

    /// Returns the cure, or an empty text.
    #[must_use]
    pub fn hint(&self) -> &str {
        &self.hint
    }

    /// Returns the latest moment of a damaged key that does not need the damaged object.
    #[must_use]
    pub fn last_good_moment(&self) -> Option<SystemTime> {
        self.last_good_moment
    }

    pub(crate) fn damaged(why: impl Display, spoiled: Option<Spoiled>) -> Self {
        let detail = format!("the key's copy in the store is damaged: {why}");
        let hint = "bring the object back, or replace the key's data with `mesh databases put`";
        Self {
            spoiled,
            ..Self::new(ErrorKind::Damaged, detail, hint)
        }
    }

    pub(crate) fn damaged_pack(pack: &Pack, why: impl Display) -> Self {
        let spoiled = match pack {
            Pack::Piece(piece) => Spoiled::From(piece.place),
            Pack::Data(place, _) => Spoiled::From(*place),
            Pack::Given(order, _) => Spoiled::Since(order.number),
        };
        Self::damaged(format_args!("{pack} {why}"), Some(spoiled))
    }

    pub(crate) fn with_last_good_moment(self, moment: SystemTime) -> Self {
        let text = moment_text(moment);
        Self {
            detail: format!("{}. Its last good moment is {text}", self.detail),
            hint: format!("bring the object back, or run `mesh databases restore KEY --at {text}`"),
            last_good_moment: Some(moment),
            ..self
        }
    }

    pub(crate) fn overtaken() -> Self {
        Self {
            is_overtaken: true,
            ..Self::new(
                ErrorKind::Store,
                "an order for the key has just been taken",
                "try again",
            )
        }
    }

    pub(crate) fn claim_ended() -> Self {
        let detail = "the key's process has stopped, or its agent no longer owns the key";
        Self::new(ErrorKind::Ended, detail, "")
    }
}

/// Names the action and the file of a failure on this machine's disk.
pub(crate) trait OnDisk<T> {
    fn on_disk(self, action: &str, path: &Path) -> Result<T>;
}

impl<T, E: Into<io::Error>> OnDisk<T> for Result<T, E> {
    fn on_disk(self, action: &str, path: &Path) -> Result<T> {
        self.map_err(|error| {
            let detail = format!("cannot {action} {}: {}", path.display(), error.into());
            let hint = "check the free space and the permissions of that disk";
            Error::new(ErrorKind::Local, detail, hint)
        })
    }
}
