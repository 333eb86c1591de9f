//! The effects of a command, as its handler computes them.

use crate::{Event, Record, record::Kind};

/// The effects of a command. Apply stamps the records' versions and times.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Effects {
    /// Records to insert or replace.
    pub puts: Vec<Record>,
    /// Records to delete.
    pub deletes: Vec<(Kind, String)>,
    /// Events for watchers.
    pub events: Vec<Event>,
}

impl Effects {
    /// Returns empty effects, for a command that changes nothing.
    #[must_use]
    pub fn unchanged() -> Self {
        Self::default()
    }

    /// Inserts or replaces a record.
    #[must_use]
    pub fn put(mut self, record: Record) -> Self {
        self.puts.push(record);
        self
    }

    /// Deletes a record.
    #[must_use]
    pub fn delete(mut self, kind: Kind, id: impl Into<String>) -> Self {
        self.deletes.push((kind, id.into()));
        self
    }

    /// Appends other effects to these.
    #[must_use]
    pub fn and(mut self, more: Self) -> Self {
        self.puts.extend(more.puts);
        self.deletes.extend(more.deletes);
        self.events.extend(more.events);
        self
    }

    /// Emits an event.
    #[must_use]
    pub fn event(mut self, event: Event) -> Self {
        self.events.push(event);
        self
    }
}
