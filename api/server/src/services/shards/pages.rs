//! Cache of encoded shard pages.
//!
//! Routers that start together, or that poll for changes, request the same pages. If the revision is unchanged, they
//! get the cached response. If only other records have changed, the encoded items are reused.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use parking_lot::Mutex;
use serving::Outage;
use statemachine::{Epoch, Hash, Position, audit, record::Shard};
use tokio::time::Instant;

use crate::{read::paging::PageQuery, wire::encoded::EncodedResponse};

/// Maximum number of cached pages, regardless of their size.
const PAGES_MAX: usize = 256;
/// Lifetime of a cached page.
const TTL: Duration = Duration::from_secs(60);

/// LRU cache of pages, most recently used last.
pub(crate) struct PageCache {
    entries: Mutex<VecDeque<(Instant, Arc<CachedPage>)>>,
    bytes_max: usize,
}

/// A cached page.
pub(crate) struct CachedPage {
    pub(crate) page_query: PageQuery,
    pub(crate) position: Position,
    /// Hash of its items: see [`items_hash`].
    pub(crate) items_hash: Hash,
    /// The name of its last item, if more remain.
    pub(crate) last: Option<String>,
    /// The encoded length of its items, which come first in the message.
    pub(crate) items_len: usize,
    /// The encoded response.
    pub(crate) encoded: Arc<EncodedResponse>,
}

impl CachedPage {
    /// Returns the encoded items.
    pub(crate) fn items(&self) -> &[u8] {
        self.encoded.message().get(..self.items_len).unwrap_or_default()
    }
}

/// Hashes the shards' ids, last changes and outages, and the mesh epoch. Pages with equal hashes have equal items.
pub(crate) fn items_hash(found: &[Arc<Shard>], outages: &[Option<Outage>], epoch: Epoch) -> Hash {
    let mut all = Vec::with_capacity(found.len() * 48);
    all.extend_from_slice(&epoch.0.to_be_bytes());
    for (shard, outage) in found.iter().zip(outages) {
        let (namespace, changed) = (shard.id.namespace.as_str(), shard.meta.changed);
        all.extend_from_slice(&(namespace.len() as u64).to_be_bytes());
        all.extend_from_slice(namespace.as_bytes());
        all.extend_from_slice(&shard.id.index.to_be_bytes());
        all.extend_from_slice(&changed.timeline.0.to_be_bytes());
        all.extend_from_slice(&changed.revision.0.to_be_bytes());
        if let Some(outage) = outage {
            all.extend_from_slice(&[outage.state as u8, outage.cause as u8]);
            all.extend_from_slice(&outage.since_ms.to_be_bytes());
            all.extend_from_slice(outage.note.as_bytes());
        }
    }
    audit::request_hash(&[&all])
}

impl PageCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            entries: Mutex::default(),
            bytes_max,
        }
    }

    /// Returns the latest page cached for this query.
    pub(crate) fn get(&self, page_query: &PageQuery) -> Option<Arc<CachedPage>> {
        let mut kept = self.entries.lock();
        // Trims first, because entries expire, and grow when their JSON form is added.
        self.trim(&mut kept);
        let at = kept.iter().position(|(_, page)| page.page_query == *page_query)?;
        let found = kept.remove(at)?;
        let page = Arc::clone(&found.1);
        kept.push_back(found);
        Some(page)
    }

    /// Caches a page, and replaces any earlier page for its query.
    pub(crate) fn put(&self, page: Arc<CachedPage>) {
        let mut kept = self.entries.lock();
        kept.retain(|(_, other)| other.page_query != page.page_query);
        kept.push_back((Instant::now() + TTL, page));
        self.trim(&mut kept);
    }

    /// Evicts expired pages, then the least recently used ones, until the rest fit.
    fn trim(&self, kept: &mut VecDeque<(Instant, Arc<CachedPage>)>) {
        let now = Instant::now();
        kept.retain(|(until, _)| *until > now);
        let mut bytes: usize = kept.iter().map(|(_, page)| page.encoded.bytes()).sum();
        while bytes > self.bytes_max || kept.len() > PAGES_MAX {
            let Some((_, first)) = kept.pop_front() else { break };
            bytes = bytes.saturating_sub(first.encoded.bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::cursor::Filter;
    use statemachine::{Revision, TimelineId};

    /// Builds a page of one namespace, with a message of the given size.
    fn page(namespace: &str, bytes: usize) -> Arc<CachedPage> {
        Arc::new(CachedPage {
            page_query: page_query(namespace),
            position: Position {
                timeline: TimelineId(1),
                revision: Revision(1),
            },
            items_hash: items_hash(&[], &[], Epoch(1)),
            last: None,
            items_len: 0,
            encoded: EncodedResponse::new(&[&vec![0; bytes]]).unwrap(),
        })
    }

    fn page_query(namespace: &str) -> PageQuery {
        PageQuery {
            seeded_at: 0,
            filter: Filter::new("ListShards", &[namespace]),
            after: None,
            limit: 1_000,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pages_are_bounded_in_memory_and_time() {
        let pages = PageCache::new(1_000);
        let kept = |name: &str| pages.get(&page_query(name)).is_some();
        pages.put(page("a", 400));
        pages.put(page("b", 400));
        assert!(kept("a"));
        // The least recently used page is evicted.
        pages.put(page("c", 400));
        assert_eq!(["a", "b", "c"].map(kept), [true, false, true]);
        // A page larger than the whole cache is evicted immediately.
        pages.put(page("d", 2_000));
        assert_eq!(["a", "c", "d"].map(kept), [false, false, false]);
        // The JSON form counts towards the size once it exists.
        pages.put(page("e", 400));
        pages.put(page("f", 400));
        let text = pages
            .get(&page_query("f"))
            .unwrap()
            .encoded
            .text(|| Ok(vec![b'x'; 500]));
        assert_eq!(text.unwrap().len(), 500);
        assert_eq!(["e", "f"].map(kept), [false, true]);
        tokio::time::advance(TTL).await;
        assert!(!kept("f"));
    }

    #[test]
    fn new_page_replaces_the_cached_page_of_the_same_query() {
        let pages = PageCache::new(1_000);
        for bytes in [100, 200] {
            pages.put(page("a", bytes));
        }
        assert_eq!(pages.entries.lock().len(), 1);
        assert_eq!(pages.get(&page_query("a")).unwrap().encoded.message().len(), 200);
    }
}
