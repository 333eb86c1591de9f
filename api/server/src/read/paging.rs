//! Paging at a fixed revision. The first page picks the revision, and later pages show the mesh as it was then, on any
//! node.
//!
//! A node pins a list's state for a while, as a clone of persistent maps, so that later pages cost no more than the
//! first. If another node served the first page or the pin has expired, the state is rebuilt from history.

use std::{collections::VecDeque, time::Duration};

use parking_lot::Mutex;
use raft::View;
use statemachine::{MeshId, MeshState, Position, Revision};
use tokio::time::Instant;

use super::{
    cursor::{self, Cursor, Filter},
    history::{self, History, ReadCancellation},
};
use crate::{Error, Limits, call::Call};

/// Maximum encoded size of a page's items: half the default message limit of gRPC clients.
pub(crate) const PAGE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// State that all paged lists of a server share.
pub(crate) struct Pager {
    mesh: MeshId,
    history: History,
    pins: PinnedStates,
    items_default: u32,
    items_max: u32,
}

impl Pager {
    /// Creates a pager that keeps the state of a list for `pin_for` after its last use.
    pub(crate) fn new(mesh: MeshId, history: History, limits: &Limits, pin_for: Duration) -> Self {
        Self {
            mesh,
            history,
            pins: PinnedStates::new(limits.pinned_lists_max, pin_for),
            items_default: limits.page_items_default,
            items_max: limits.page_items_max,
        }
    }
}

/// The pinned states of lists in progress, oldest first.
struct PinnedStates {
    entries: Mutex<VecDeque<Pin>>,
    max: usize,
    ttl: Duration,
}

/// A position with [`View::seeded_at`]. A reseed may replace a damaged state at an unchanged position.
type PinKey = (Position, u64);

struct Pin {
    key: PinKey,
    mesh: MeshState,
    until: Instant,
}

impl PinnedStates {
    fn new(max: usize, keep: Duration) -> Self {
        Self {
            entries: Mutex::default(),
            max,
            ttl: keep,
        }
    }

    fn get(&self, key: PinKey) -> Option<MeshState> {
        let now = Instant::now();
        let mut kept = self.entries.lock();
        kept.retain(|pin| pin.until > now);
        let pin = kept.iter_mut().find(|pin| pin.key == key)?;
        pin.until = now + self.ttl;
        Some(pin.mesh.clone())
    }

    fn put(&self, key: PinKey, mesh: &MeshState) {
        let now = Instant::now();
        let mut kept = self.entries.lock();
        kept.retain(|pin| pin.until > now && pin.key != key);
        if kept.len() >= self.max {
            kept.pop_front();
        }
        if self.max > 0 {
            kept.push_back(Pin {
                key,
                mesh: mesh.clone(),
                until: now + self.ttl,
            });
        }
    }
}

/// The parameters of a page. Equal queries return the same items at one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PageQuery {
    /// [`View::seeded_at`], so that no cached page outlives a reseed.
    pub(crate) seeded_at: u64,
    pub(crate) filter: Filter,
    /// The last item of the previous page.
    pub(crate) after: Option<String>,
    /// Maximum number of items.
    pub(crate) limit: usize,
}

/// A page under construction.
pub(crate) struct Page {
    /// The view that was read; history is read through it.
    pub(crate) view: View,
    /// The position that all pages of the list show.
    pub(crate) position: Position,
    /// The last item of the previous page.
    pub(crate) after: Option<String>,
    /// Maximum number of items.
    pub(crate) limit: usize,
    filter: Filter,
}

impl Page {
    /// Reads `limit` and `cursor` of a list request against a fresh view.
    ///
    /// # Errors
    /// `invalid_argument` for the limit, or any cursor error.
    pub(crate) fn begin(pager: &Pager, view: View, limit: u32, token: &str, filter: Filter) -> Result<Self, Error> {
        let limit = match limit {
            0 => pager.items_default,
            given if given <= pager.items_max => given,
            _ => {
                return Err(Error::invalid(
                    "limit",
                    format!("a page has at most {} items", pager.items_max),
                ));
            }
        };
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let position = view.position();
        if token.is_empty() {
            return Ok(Self {
                view,
                position,
                after: None,
                limit,
                filter,
            });
        }
        let Cursor { position, last } = Cursor::decode(token, &pager.mesh, filter)?;
        cursor::check_replicated(position, view.state())?;
        cursor::check(position, &view.state().mesh)?;
        Ok(Self {
            view,
            position,
            after: Some(last),
            limit,
            filter,
        })
    }

    fn pin_key(&self) -> PinKey {
        (self.position, self.view.seeded_at())
    }

    /// Returns the mesh at the list's position.
    ///
    /// # Errors
    /// History cannot be read in time.
    pub(crate) async fn mesh(&self, pager: &Pager, call: &Call) -> Result<MeshState, Error> {
        if self.view.position() == self.position {
            return Ok(self.view.state().mesh.clone());
        }
        if let Some(mesh) = pager.pins.get(self.pin_key()) {
            return Ok(mesh);
        }
        let (view, revision) = (self.view.clone(), self.position.revision);
        let read = move |cancellation: &ReadCancellation| history::as_of(&view, revision, cancellation);
        let mesh = pager.history.read(&call.request_id, call.deadline, read).await?;
        pager.pins.put(self.pin_key(), &mesh);
        Ok(mesh)
    }

    /// Takes a page from the remaining items. Also returns the next page's cursor, which is empty on the last page.
    /// `name` returns an item's sort key.
    pub(crate) fn fill<M: prost::Message>(
        &self,
        pager: &Pager,
        mesh: Option<&MeshState>,
        remaining: impl Iterator<Item = M>,
        name: impl Fn(&M) -> String,
    ) -> (Vec<M>, String) {
        let (items, last) = self.take_items(remaining, name);
        (
            items,
            last.map(|last| self.next_cursor(pager, mesh, last)).unwrap_or_default(),
        )
    }

    /// Takes as many of the remaining items as fit the limit and one message, and at least one. If more remain, also
    /// returns the last item's name.
    pub(crate) fn take_items<M: prost::Message>(
        &self,
        remaining: impl Iterator<Item = M>,
        name: impl Fn(&M) -> String,
    ) -> (Vec<M>, Option<String>) {
        let mut items: Vec<M> = remaining.take(self.limit.saturating_add(1)).collect();
        let mut bytes = 0;
        let fits = items.iter().take(self.limit).take_while(|item| {
            bytes += item.encoded_len();
            bytes <= PAGE_BYTES_MAX
        });
        let count = fits.count().max(1);
        let more = items.len() > count;
        items.truncate(count);
        let last = items.last().filter(|_| more).map(name);
        (items, last)
    }

    /// Returns the cursor of the page after item `last`, and pins the state for it.
    pub(crate) fn next_cursor(&self, pager: &Pager, mesh: Option<&MeshState>, last: String) -> String {
        if let Some(mesh) = mesh {
            pager.pins.put(self.pin_key(), mesh);
        }
        Cursor {
            position: self.position,
            last,
        }
        .encode(&pager.mesh, self.filter)
    }

    /// Returns the page's parameters, without the revision.
    pub(crate) fn page_query(&self) -> PageQuery {
        PageQuery {
            seeded_at: self.view.seeded_at(),
            filter: self.filter,
            after: self.after.clone(),
            limit: self.limit,
        }
    }

    /// Returns the page's ETag, which covers the query, the place in the list and the position in history.
    pub(crate) fn etag(&self) -> String {
        let cursor = Cursor {
            position: self.position,
            last: self.after.clone().unwrap_or_default(),
        };
        cursor.etag(self.filter, self.limit, self.after.is_some())
    }

    /// The revision that all pages show.
    pub(crate) fn revision(&self) -> Revision {
        self.position.revision
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use statemachine::TimelineId;

    fn at(revision: u64) -> PinKey {
        let position = Position {
            timeline: TimelineId(1),
            revision: Revision(revision),
        };
        (position, 0)
    }

    #[tokio::test(start_paused = true)]
    async fn pins_are_bounded_in_number_and_time() {
        let pins = PinnedStates::new(2, Duration::from_secs(10));
        for revision in 1..=3 {
            pins.put(at(revision), &MeshState::default());
        }
        assert!(pins.get(at(1)).is_none());
        assert!(pins.get(at(2)).is_some());
        tokio::time::advance(Duration::from_secs(6)).await;
        assert!(pins.get(at(3)).is_some());
        tokio::time::advance(Duration::from_secs(6)).await;
        assert!(pins.get(at(2)).is_none());
        assert!(pins.get(at(3)).is_some());
    }
}
