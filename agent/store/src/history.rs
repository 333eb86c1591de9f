//! Finds a key's states in the store, and reads one.
//!
//! Each piece names the one before it. The *history* is that line, from the highest piece back. The pieces beside it
//! have come from runs that had lost the key, and no client has seen them.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use crate::{
    Error, ErrorKind, KeyName, Result, Store,
    error::Spoiled,
    layout::{Kind, PIECES, Pack, PieceName, Place, Reservation, from_ms, in_key, within_key},
    objects::Listing,
    off_runtime,
    piece::{Audience, Flaw, PAYLOAD_BYTES_MAX, Reader, unseal},
    tree::Tree,
};

/// A wake needs only the first piece, and a run that has ended well leaves a chain of two.
const FIRST_PAGE: usize = 24;
const DOWNLOADS_AT_ONCE: usize = 32;
/// A restore fetches the data of further pieces again.
const KEPT_DATA_BYTES_MAX: usize = 16 << 20;

/// An object under `pieces/`.
#[derive(Clone, Copy)]
pub(crate) enum Item {
    Reservation(Reservation),
    Piece(PieceName),
}

/// A key's pieces, newest first. It lists only as many as it is asked for.
pub(crate) struct Pieces {
    /// 0 if the key has never run.
    pub highest_run: u64,
    /// The highest piece.
    pub head: Option<PieceName>,
    listing: Listing,
    unread: VecDeque<Item>,
    last_listed: Option<Place>,
    /// The next piece of the history. `None` after the key's first piece.
    wanted: Option<Place>,
    /// The reservations that [`Pieces::next_in_history`] has passed, of the last piece's run and lower ones.
    pub reservations: Vec<Reservation>,
}

/// A piece of the history.
#[derive(Clone, Copy)]
pub(crate) struct Step {
    pub piece: PieceName,
    /// The piece that should have come instead. From here on, the history is only a guess.
    pub missing: Option<Place>,
}

impl Pieces {
    pub async fn list(store: &Store, key: &KeyName) -> Result<Self> {
        let mut this = Self {
            highest_run: 0,
            head: None,
            listing: store.listing(&in_key(key, PIECES), FIRST_PAGE),
            unread: VecDeque::new(),
            last_listed: None,
            wanted: None,
            reservations: Vec::new(),
        };
        while this.head.is_none() && this.list_more().await? {}
        this.wanted = this.head.map(|head| head.place);
        Ok(this)
    }

    async fn list_more(&mut self) -> Result<bool> {
        let Some(page) = self.listing.next_page().await? else {
            return Ok(false);
        };
        for name in page.iter().map(|object| within_key(&object.name)) {
            if let Some(reservation) = Reservation::parse(name) {
                self.highest_run = self.highest_run.max(reservation.run);
                self.unread.push_back(Item::Reservation(reservation));
            } else if let Some(piece) = PieceName::parse(name) {
                let last_listed = self.last_listed.replace(piece.place);
                if last_listed.is_some_and(|last| last < piece.place) {
                    let detail = "cannot use the store: it does not list its objects in the order of their names";
                    return Err(Error::new(
                        ErrorKind::Invalid,
                        detail,
                        "use a general bucket, and no directory bucket",
                    ));
                }
                self.highest_run = self.highest_run.max(piece.place.run);
                self.head.get_or_insert(piece);
                self.unread.push_back(Item::Piece(piece));
            }
        }
        Ok(true)
    }

    /// Returns the next object, whether it belongs to the history or not.
    pub async fn next_item(&mut self) -> Result<Option<Item>> {
        while self.unread.is_empty() && self.list_more().await? {}
        Ok(self.unread.pop_front())
    }

    pub async fn next_in_history(&mut self) -> Result<Option<Step>> {
        while let Some(wanted) = self.wanted
            && let Some(item) = self.next_item().await?
        {
            match item {
                Item::Reservation(reservation) => self.reservations.push(reservation),
                Item::Piece(piece) if piece.place > wanted => {}
                Item::Piece(piece) => {
                    self.reservations
                        .retain(|reservation| reservation.run <= piece.place.run);
                    self.wanted = piece.before;
                    let missing = (piece.place != wanted).then_some(wanted);
                    return Ok(Some(Step { piece, missing }));
                }
            }
        }
        Ok(None)
    }

    /// Returns the next step that `is_wanted`, or that is a deletion. Nothing before a deletion may be shown.
    pub async fn find(&mut self, is_wanted: impl Fn(&PieceName) -> bool) -> Result<Option<Step>> {
        loop {
            let step = self.next_in_history().await?;
            if step.is_none_or(|step| is_wanted(&step.piece) || step.piece.kind == Kind::Deletion) {
                return Ok(step);
            }
        }
    }

    /// Returns the pieces that the state of the last step needs, oldest first.
    pub async fn chain_of(&mut self, mut piece: PieceName) -> Result<Vec<PieceName>> {
        let mut chain = vec![piece];
        while !piece.is_base()
            && let Some(before) = piece.before
        {
            match self.next_in_history().await? {
                Some(step) if step.missing.is_none() => piece = step.piece,
                after_gap => {
                    // A search for the last good moment goes on with the piece after the gap.
                    if let Some(step) = after_gap {
                        self.unread.push_front(Item::Piece(step.piece));
                        self.wanted = Some(before);
                    }
                    let why = format_args!("the piece {PIECES}{before} is missing");
                    return Err(Error::damaged(why, Some(Spoiled::From(before))));
                }
            }
            chain.push(piece);
        }
        chain.reverse();
        Ok(chain)
    }
}

/// The cost of a restore since the last index.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Chain {
    pub pieces: u64,
    /// The size of those pieces, which a restore reads even if nothing in them is needed.
    pub bytes: u64,
    /// The size of the data that this run has added with them.
    pub data_bytes: u64,
}

impl Chain {
    pub fn add(&mut self, kind: Kind, bytes: u64, data_bytes: u64) {
        *self = if kind.is_whole() {
            Self::default()
        } else {
            Self {
                pieces: self.pieces + 1,
                bytes: self.bytes + bytes,
                data_bytes: self.data_bytes + data_bytes,
            }
        };
    }
}

/// A state that has been read from the store, without most of its data.
#[derive(Default)]
pub(crate) struct State {
    pub tree: Tree,
    pub chain: Chain,
    /// The data that has come with the pieces.
    pub data: HashMap<Pack, Bytes>,
}

impl State {
    /// Reads the state of the highest piece. It is empty for a new key.
    pub async fn of_head(store: &Store, key: &KeyName, pieces: &mut Pieces) -> Result<Self> {
        match pieces.next_in_history().await? {
            Some(head) => Self::read(store, key, pieces.chain_of(head.piece).await?).await,
            None => Ok(Self::default()),
        }
    }

    pub async fn read(store: &Store, key: &KeyName, chain: Vec<PieceName>) -> Result<Self> {
        let mut objects = stream::iter(chain)
            .map(|piece| async move {
                let object = match piece.kind {
                    Kind::Pin => None,
                    _ => Some(read_pack(store, key, Pack::Piece(piece)).await?),
                };
                Result::<_>::Ok((piece, object))
            })
            .buffered(DOWNLOADS_AT_ONCE);

        let mut state = Self::default();
        let mut reader = Reader::default();
        let mut kept_bytes = 0;
        while let Some((piece, object)) = objects.try_next().await? {
            let object_bytes = object.as_ref().map_or(0, Bytes::len);
            state.chain.add(piece.kind, object_bytes as u64, 0);
            let Some(object) = object else { continue };

            let data;
            (reader, data) = off_runtime(move || {
                let payload = unseal(&piece.to_string(), &object);
                let data = payload.and_then(|payload| reader.apply(payload, Audience::Store));
                (reader, data)
            })
            .await;
            let data = data.map_err(|flaw| Error::damaged_pack(&Pack::Piece(piece), flaw))?;
            kept_bytes += data.len();
            if !data.is_empty() && kept_bytes <= KEPT_DATA_BYTES_MAX {
                state.data.insert(Pack::Piece(piece), data);
            }
        }
        state.tree = reader.tree;
        Ok(state)
    }
}

/// Returns the sealed object of a piece or a pack.
pub(crate) async fn read_pack(store: &Store, key: &KeyName, pack: Pack) -> Result<Bytes> {
    let object = store.read(&in_key(key, pack), PAYLOAD_BYTES_MAX).await?;
    object.ok_or_else(|| Error::damaged_pack(&pack, Flaw::Missing))
}

/// Adds the key's last good moment to an error about damage. Returns any other error as it is.
pub(crate) async fn explain_damage(store: &Store, key: &KeyName, error: Error) -> Error {
    let Some(spoiled) = error.spoiled else { return error };
    let is_good = move |piece: &PieceName| match spoiled {
        Spoiled::From(place) => piece.place < place,
        Spoiled::Since(time_ms) => piece.time_ms < time_ms,
    };
    let search = async {
        let mut pieces = Pieces::list(store, key).await?;
        while let Some(Step { piece, .. }) = pieces.find(is_good).await?
            && piece.kind != Kind::Deletion
        {
            match pieces.chain_of(piece).await {
                Err(error) if error.kind() == ErrorKind::Damaged => {}
                chain => return chain.map(|_| Some(piece)),
            }
        }
        Ok(None)
    };

    // The damage matters more than a failure of this search.
    match search.await {
        Ok(Some(piece)) => error.with_last_good_moment(from_ms(piece.time_ms)),
        Ok(None) | Err(_) => error,
    }
}
