//! Lists the tails that seedings have cut off, and marks the writes that their clients have since repeated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use proto::v1;
use raft::{Error, View};
use statemachine::seed::Tail;
use statemachine::{ClusterId, Hash, Outcome, Rejection, Revision, Unit};
use tokio::time::{Instant, timeout_at};

use crate::context::Context;
use crate::ports::{ExpectedIdentity, Lane};
use crate::wire;
use crate::wire::stream::{Request, Response, TailQuery};

/// A page ends with the unit that reaches this size.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_UNITS_MAX: usize = 1000;
/// The number of revisions after a fork that are searched for repeated requests.
const SEARCH_REVISIONS_MAX: u64 = 1_000_000;
/// Time limit for another cluster's page.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

/// An actor and an idempotency key.
type RequestKey = (String, String);

fn request_key(unit: &Unit) -> Option<RequestKey> {
    let used = unit.origin.idempotency.as_ref()?;
    Some((unit.origin.actor.clone(), used.key.clone()))
}

/// A resumable search of history for one tail's keys. The idempotency table cannot be used, because its keys expire.
struct Search {
    applied: BTreeMap<RequestKey, bool>,
    tail_read: Revision,
    history_read: Revision,
}

impl Search {
    /// Reads a bounded number of rows. Returns true if the search is complete.
    fn advance(&mut self, view: &View, tail: &Tail) -> Result<bool, Error> {
        let units = view.tail_units(tail.id, self.tail_read, PAGE_UNITS_MAX)?;
        if let Some(last) = units.last() {
            self.tail_read = last.unit.position.revision;
            self.applied
                .extend(units.iter().filter_map(|cut| Some((request_key(&cut.unit)?, false))));
            return Ok(false);
        }
        let first = self.history_read.next().max(view.oldest());
        let end = view
            .position()
            .revision
            .min(Revision(tail.fork.0 + SEARCH_REVISIONS_MAX));
        if self.applied.is_empty() || first > end {
            return Ok(true);
        }
        let last = end.min(Revision(first.0 + PAGE_UNITS_MAX as u64));
        view.each_unit(first..=last, |recorded| {
            if let Some(applied) = request_key(&recorded.unit).and_then(|key| self.applied.get_mut(&key)) {
                *applied |= matches!(recorded.unit.outcome, Outcome::Applied { .. });
            }
            Ok(())
        })?;
        self.history_read = last;
        Ok(last == end)
    }
}

type SharedSearch = Arc<Mutex<Search>>;

pub(crate) struct Tails {
    ctx: Arc<Context>,
    /// Searches by tail and by the seeding whose history they read.
    searches: Mutex<BTreeMap<(Hash, u64), SharedSearch>>,
}

impl Tails {
    pub fn new(ctx: Arc<Context>) -> Self {
        Self {
            ctx,
            searches: Mutex::default(),
        }
    }

    /// Returns a page of all clusters' tails.
    pub async fn list(
        &self,
        request: &v1::ListTailRequest,
        deadline: Instant,
    ) -> Result<v1::ListTailResponse, Rejection> {
        let cursor = parse("cursor", &request.cursor, parse_cursor)?;
        let only = parse("tail", &request.tail, Hash::parse)?;
        let view = self.ctx.raft.view();
        let mesh = &view.state().mesh;
        let named = parse("cluster", &request.cluster, |id| {
            ClusterId::new(id).ok().filter(|id| mesh.cluster(id).is_some())
        })?;
        let mut clusters: Vec<_> = mesh
            .topology()
            .iter()
            .flat_map(|topology| topology.clusters.keys())
            .collect();
        clusters.retain(|id| {
            named.as_ref().is_none_or(|named| named == *id) && cursor.as_ref().is_none_or(|(first, _)| first <= *id)
        });
        // Half of the time is left for the response, in case a cluster is silent.
        let now = Instant::now();
        let deadline = now + CALL_TIMEOUT.min(deadline.saturating_duration_since(now) / 2);
        let pages = clusters.iter().map(|id| {
            let after = cursor
                .as_ref()
                .filter(|(cluster, _)| cluster == *id)
                .map(|(_, after)| *after);
            self.page_of(
                id,
                TailQuery {
                    only,
                    after,
                    limit: request.limit,
                },
                deadline,
            )
        });
        let pages = futures::future::join_all(pages).await;
        let mut list = v1::ListTailResponse::default();
        for (id, page) in clusters.iter().zip(pages) {
            match (page, list.items.last()) {
                (None, _) => list.unreachable.push(id.to_string()),
                (Some(page), None) => (list.items, list.next_cursor) = (page.items, page.next_cursor),
                (Some(page), Some(last)) if !page.items.is_empty() => list.next_cursor = cursor_after(last),
                (Some(_), Some(_)) => {}
            }
        }
        Ok(list)
    }

    async fn page_of(&self, id: &ClusterId, query: TailQuery, deadline: Instant) -> Option<v1::ListTailResponse> {
        if id == self.ctx.cluster_id() {
            return timeout_at(deadline, self.page(query)).await.ok()?.ok();
        }
        let (to, request) = (
            ExpectedIdentity::Cluster(id.clone()),
            wire::Request::Stream(Request::Tails(query)),
        );
        match self
            .ctx
            .call_leader(&to, Lane::Bulk, request, deadline)
            .await
            .ok()?
            .body
        {
            wire::Response::Stream(Response::Tails(page)) => Message::decode(page).ok(),
            _ => None,
        }
    }

    /// Returns a page of this cluster's tails, in order of id. A page holds units of one tail.
    pub async fn page(&self, query: TailQuery) -> Result<v1::ListTailResponse, Error> {
        let view = self.ctx.raft.view();
        let mut tails = view.tails().to_vec();
        tails.retain(|tail| {
            query.only.is_none_or(|id| id == tail.id) && query.after < Some((tail.id, tail.last.revision))
        });
        let Some(tail) = tails.iter().min_by_key(|tail| tail.id).cloned() else {
            return Ok(v1::ListTailResponse::default());
        };
        let search = self.search(&view, &tail).await?;
        let after = query
            .after
            .filter(|(id, _)| *id == tail.id)
            .map_or(tail.fork, |(_, after)| after);
        let read = move || {
            let units = view.tail_units(tail.id, after, (query.limit as usize).clamp(1, PAGE_UNITS_MAX))?;
            let (search, mut bytes) = (search.lock(), 0);
            let mut page = v1::ListTailResponse::default();
            for cut in units {
                let applied = request_key(&cut.unit).is_some_and(|key| search.applied.get(&key) == Some(&true));
                page.items.push(api_records::tail::entry(&tail, &cut, applied));
                bytes += cut.bytes.len();
                if bytes >= PAGE_BYTES {
                    break;
                }
            }
            let continued = page
                .items
                .last()
                .filter(|last| tails.len() > 1 || last.revision < tail.last.revision.0);
            page.next_cursor = continued.map(cursor_after).unwrap_or_default();
            Ok(page)
        };
        self.ctx.raft.run_blocking(read).await?
    }

    /// Brings a tail's search up to the view. If the caller gives up, the next one continues.
    async fn search(&self, view: &View, tail: &Tail) -> Result<SharedSearch, Error> {
        let search = {
            let mut searches = self.searches.lock();
            searches.retain(|(_, seeded_at), _| *seeded_at == view.seeded_at());
            let new = || Search {
                applied: BTreeMap::new(),
                tail_read: tail.fork,
                history_read: tail.fork,
            };
            searches
                .entry((tail.id, view.seeded_at()))
                .or_insert_with(|| Arc::new(Mutex::new(new())))
                .clone()
        };
        loop {
            let (step, view, tail) = (search.clone(), view.clone(), tail.clone());
            if self
                .ctx
                .raft
                .run_blocking(move || step.lock().advance(&view, &tail))
                .await??
            {
                return Ok(search);
            }
        }
    }
}

/// Parses an optional field of a request.
fn parse<T>(field: &str, text: &str, parser: impl FnOnce(&str) -> Option<T>) -> Result<Option<T>, Rejection> {
    let invalid = || Rejection::InvalidArgument {
        field: field.to_owned(),
        why: "use a value that `mesh replication tail` has returned".to_owned(),
    };
    (!text.is_empty()).then(|| parser(text).ok_or_else(invalid)).transpose()
}

fn cursor_after(entry: &v1::TailEntry) -> String {
    format!("{}~{}~{}", entry.cluster, entry.tail, entry.revision)
}

fn parse_cursor(text: &str) -> Option<(ClusterId, (Hash, Revision))> {
    let (cluster, rest) = text.split_once('~')?;
    let (tail, revision) = rest.split_once('~')?;
    Some((cluster.parse().ok()?, (Hash::parse(tail)?, revision.parse().ok()?)))
}
