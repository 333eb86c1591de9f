//! Lists: pages, limits, and every output format.

use std::{collections::BTreeSet, future::Future};

use api_client::Answer;
use clap::Args;
use prost::{Message, Name};
use proto::v1::{
    Approval, AuditCheckpoint, AuditRecord, Cluster, ClusterTrailEntry, ConfigVersion, ListApprovalsResponse,
    ListAuditCheckpointsResponse, ListAuditRecordsResponse, ListClusterTrailResponse, ListClustersResponse,
    ListConfigVersionsResponse, ListNamespacesResponse, ListOperationsResponse, ListPeersResponse,
    ListPresenceResponse, ListRebalancePlansResponse, ListServicesResponse, ListShardHistoryResponse,
    ListShardsResponse, ListTailResponse, Namespace, Operation, Peer, Presence, RebalancePlan, Service, Shard,
    TailEntry, list_shard_history_response,
};

use crate::{
    app::App,
    failure::Failure,
    output::{
        DisplayOptions, Format, Show, format_count, json, sanitize,
        table::{self, Text},
    },
};

/// The server's maximum page size.
pub const PAGE_MAX: u32 = 1_000;

/// Paging flags.
#[derive(Debug, Clone, Args)]
pub struct PageArgs {
    /// Maximum number of items [default: all; with -o json and yaml, one page of 1000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: Option<u32>,
    /// Continue from the nextCursor of an earlier page
    #[arg(long, value_name = "CURSOR", default_value = "", hide_default_value = true)]
    pub cursor: String,
}

impl PageArgs {
    /// Rejects paging flags, which cannot be combined with `--watch`.
    pub fn reject_for_watch(&self) -> Result<(), Failure> {
        if self.limit.is_none() && self.cursor.is_empty() {
            return Ok(());
        }
        Err(Failure::usage(
            "--limit and --cursor cannot be combined with --watch",
            "omit them: a watch starts with all records; use `--for` to end it",
        ))
    }
}

/// The response of a list RPC.
pub trait Listing: Message + Name {
    /// The type of the listed items.
    type Item: Show;
    /// The items of this page.
    fn items(&self) -> &[Self::Item];
    /// Empty on the last page.
    fn next_cursor(&self) -> &str;
}

macro_rules! listing {
    ($($response:ty: $item:ty),*) => {
        $(impl Listing for $response {
            type Item = $item;
            fn items(&self) -> &[$item] {
                &self.items
            }
            fn next_cursor(&self) -> &str {
                &self.next_cursor
            }
        })*
    };
}

listing!(
    ListPeersResponse: Peer,
    ListOperationsResponse: Operation,
    ListApprovalsResponse: Approval,
    ListAuditRecordsResponse: AuditRecord,
    ListAuditCheckpointsResponse: AuditCheckpoint,
    ListClustersResponse: Cluster,
    ListConfigVersionsResponse: ConfigVersion,
    ListNamespacesResponse: Namespace,
    ListShardsResponse: Shard,
    ListServicesResponse: Service,
    ListShardHistoryResponse: list_shard_history_response::Entry,
    ListRebalancePlansResponse: RebalancePlan,
    ListTailResponse: TailEntry,
    ListClusterTrailResponse: ClusterTrailEntry,
    ListPresenceResponse: Presence
);

/// The cursors followed so far. Detects a repeated cursor, which would cause an endless loop.
#[derive(Debug, Default)]
pub struct VisitedCursors(BTreeSet<String>);

impl VisitedCursors {
    /// Returns the cursor of the next page, or `None` after the last page.
    pub fn next<L: Listing>(&mut self, page: &L) -> Result<Option<String>, Failure> {
        let cursor = page.next_cursor();
        if cursor.is_empty() {
            return Ok(None);
        }
        if !self.0.insert(cursor.to_owned()) {
            return Err(Failure::new(
                "internal",
                "cannot continue the listing: the node repeated a cursor",
                "try another node with --endpoints",
            ));
        }
        Ok(Some(cursor.to_owned()))
    }
}

/// Fetches every page with `fetch(limit, cursor)` and passes it to `each`.
pub async fn for_each_page<L, F>(fetch: impl Fn(u32, String) -> F, mut each: impl FnMut(L)) -> Result<(), Failure>
where
    L: Listing,
    F: Future<Output = api_client::Result<Answer<L>>>,
{
    let mut visited = VisitedCursors::default();
    let mut cursor = Some(String::new());
    while let Some(at) = cursor {
        let page = fetch(PAGE_MAX, at).await?.message;
        cursor = visited.next(&page)?;
        each(page);
    }
    Ok(())
}

/// Lists with `fetch(limit, cursor)`. JSON and YAML show one response unchanged; the other formats follow the pages
/// up to the limit, and hold one page at a time.
pub async fn list<L, F>(app: &mut App<'_>, page: &PageArgs, fetch: impl Fn(u32, String) -> F) -> Result<(), Failure>
where
    L: Listing,
    F: Future<Output = api_client::Result<Answer<L>>>,
{
    list_with(app, page, &[], fetch).await.map(drop)
}

/// The part of a list that was shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// Nothing matched.
    Empty,
    /// The list was shown to its end.
    Complete,
    /// A limit truncated the output, and a note was printed.
    Truncated,
}

/// Notes that a list was truncated, if it has a next page.
fn note_truncation(app: &mut App<'_>, shown: usize, next_cursor: &str) -> Result<Coverage, Failure> {
    if next_cursor.is_empty() {
        return Ok(if shown == 0 {
            Coverage::Empty
        } else {
            Coverage::Complete
        });
    }
    let shown = format_count(shown as u64, "item");
    app.print_note(&format!(
        "{shown} shown, there are more: continue with --cursor {next_cursor}"
    ))?;
    Ok(Coverage::Truncated)
}

/// A table column that is not part of the listed record: its name, and a function that returns its cells.
pub type ExtraColumn<'a, T> = (&'static str, &'a dyn Fn(&T) -> Text);

/// Lists as [`list`] does, with `extra` columns at the end of the table. Returns the part that was shown.
pub async fn list_with<L, F>(
    app: &mut App<'_>,
    page: &PageArgs,
    extra: &[ExtraColumn<'_, L::Item>],
    fetch: impl Fn(u32, String) -> F,
) -> Result<Coverage, Failure>
where
    L: Listing,
    F: Future<Output = api_client::Result<Answer<L>>>,
{
    let format = app.format();
    if matches!(format, Format::Json | Format::Yaml) {
        let response = fetch(page.limit.unwrap_or(PAGE_MAX), page.cursor.clone())
            .await?
            .message;
        let text = if format == Format::Json {
            json::pretty(&response)?
        } else {
            json::yaml(&response)?
        };
        app.print(&text)?;
        return note_truncation(app, response.items().len(), response.next_cursor());
    }
    let mut shown = 0;
    let mut left = page.limit.unwrap_or(u32::MAX);
    let mut cursor = page.cursor.clone();
    let mut columns = Columns::default();
    let mut visited = VisitedCursors(BTreeSet::from([cursor.clone()]));
    loop {
        let response = fetch(left.min(PAGE_MAX), cursor.clone()).await?.message;
        let items = response.items();
        // An empty page is not necessarily the last: the server scans a bounded number of records per page.
        if response.next_cursor().is_empty() || !items.is_empty() {
            write_page(app, items, extra, &mut columns)?;
        }
        left = left.saturating_sub(u32::try_from(items.len()).unwrap_or(u32::MAX));
        shown += items.len();
        cursor = visited.next(&response)?.unwrap_or_default();
        if cursor.is_empty() || left == 0 {
            return note_truncation(app, shown, &cursor);
        }
        // Flush each page, so that it can be read at once and a closed pipe ends the listing.
        app.streams.flush()?;
    }
}

/// The state of a table that is written page by page.
#[derive(Debug, Default)]
struct Columns {
    pages: table::PagedTable,
    begun: bool,
    /// The names of the optional columns that the table has gained.
    optional: Vec<&'static str>,
}

/// Prints a list of items without a surrounding response.
pub fn write<T: Show>(app: &mut App<'_>, items: &[T]) -> Result<(), Failure> {
    write_page(app, items, &[], &mut Columns::default())
}

/// Writes the next page of a list. The header is printed with the first page, and columns never shrink.
fn write_page<T: Show>(
    app: &mut App<'_>,
    items: &[T],
    extra: &[ExtraColumn<'_, T>],
    columns: &mut Columns,
) -> Result<(), Failure> {
    let display = app.display_options();
    let first = !std::mem::replace(&mut columns.begun, true);
    match app.format() {
        Format::Name => {
            for item in items {
                app.print_line(&sanitize(&item.name()))?;
            }
        }
        Format::Jsonl => {
            for item in items {
                app.print(&json::line(item)?)?;
            }
        }
        Format::Table | Format::Wide | Format::Json | Format::Yaml => {
            if items.is_empty() {
                if first {
                    app.eprint_unless_json("nothing found");
                }
                return Ok(());
            }
            if columns.optional.is_empty()
                && let Some(cells) = items.iter().map(T::optional_cells).find(|cells| !cells.is_empty())
            {
                columns.optional = cells.into_iter().map(|(name, _)| name).collect();
                columns.pages = table::PagedTable::default();
            }
            let mut header = T::header(display.wide);
            header.extend(&columns.optional);
            let width = header.len();
            header.extend(extra.iter().map(|(name, _)| name));
            let rows = items.iter().map(|item| {
                let mut row = item.row(display);
                row.extend(item.optional_cells().into_iter().map(|(_, cell)| cell));
                row.resize(width, Text::new(""));
                row.extend(extra.iter().map(|(_, cell)| cell(item)));
                row
            });
            app.print(&columns.pages.next(&header, rows, display))?;
        }
    }
    Ok(())
}

/// Shows one record: its details, or the response unchanged.
pub fn show_record<T: Show>(app: &mut App<'_>, item: &T) -> Result<(), Failure> {
    show_response(app, item, &item.name(), |display| {
        table::record(item.details(display), display)
    })
}

/// Prints a response. Table formats use `layout`; JSON and YAML print it unchanged.
pub fn show_response<M: Message + Name>(
    app: &mut App<'_>,
    message: &M,
    name: &str,
    layout: impl FnOnce(DisplayOptions) -> String,
) -> Result<(), Failure> {
    let text = match app.format() {
        Format::Json => json::pretty(message)?,
        Format::Jsonl => json::line(message)?,
        Format::Yaml => json::yaml(message)?,
        Format::Name => format!("{}\n", sanitize(name)),
        Format::Table | Format::Wide => layout(app.display_options()),
    };
    Ok(app.print(&text)?)
}
