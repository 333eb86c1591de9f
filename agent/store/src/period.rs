//! The period for which a store keeps every state of its keys.
//!
//! Each agent deletes the expired history of the keys that it owns, so one agent with a shorter period would in time cut
//! the history of all keys. The store therefore remembers the period that an agent was last given, and the longest counts.

use std::time::Duration;

use crate::{Result, Store, layout::IDENTITY};

/// The period of a store that remembers none.
pub(crate) const DEFAULT: Duration = Duration::from_hours(7 * 24);
const RECORD: &str = "history.";

/// An empty object, whose name has a period. With its nonce, a deletion that arrives late cannot hit a newer record.
struct Record {
    name: String,
    period: Duration,
}

impl Record {
    fn new(period_ms: u64, nonce: u32) -> Self {
        Self {
            name: format!("{IDENTITY}{RECORD}{period_ms}.{nonce:08x}"),
            period: Duration::from_millis(period_ms),
        }
    }

    fn parse(name: &str) -> Option<Self> {
        let (period_ms, nonce) = name.strip_prefix(IDENTITY)?.strip_prefix(RECORD)?.split_once('.')?;
        let record = Self::new(period_ms.parse().ok()?, u32::from_str_radix(nonce, 16).ok()?);
        (record.name == name).then_some(record)
    }
}

async fn records(store: &Store) -> Result<Vec<Record>> {
    let objects = store.list(IDENTITY).await?;
    Ok(Vec::from_iter(
        objects.iter().filter_map(|object| Record::parse(&object.name)),
    ))
}

/// Returns the period that an agent must keep: the longest among its own and those that the store remembers.
pub(crate) async fn read(store: &Store, own: Option<Duration>) -> Result<Duration> {
    let remembered = records(store).await?.into_iter().map(|record| record.period);
    Ok(remembered.chain(own).max().unwrap_or(DEFAULT))
}

/// Replaces the period that the store remembers. If two agents do that at once, the store may keep both periods.
pub(crate) async fn remember(store: &Store, period: Duration) -> Result<()> {
    let new = Record::new(period.as_millis().try_into().unwrap_or(u64::MAX), rand::random());
    let former = records(store).await?;
    if let [only] = &former[..]
        && only.period == new.period
    {
        return Ok(());
    }

    // The new record comes first, so the store is never without one. It is always new, because another agent may be
    // deleting any record that is listed here.
    store.write(&new.name, "").await?;

    // If this fails, a longer period stays until an agent next starts. That loses nothing.
    let names = Vec::from_iter(former.into_iter().map(|record| record.name));
    store.delete(names).await.ok();
    Ok(())
}
