//! The switch with which a simulation turns a planted bug on.
//!
//! Shipped code reads it through `statemachine_rules::is_planted`, and only with the feature `plants`. The switch belongs to
//! one thread. A simulation runs all its nodes and peers on one thread, so they all have the bug, and no other test has it.

use std::cell::Cell;

thread_local! {
    static ACTIVE: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Turns a bug on for the rest of this thread's life. Call it before the simulation starts.
pub fn switch_on(name: &'static str) {
    ACTIVE.set(Some(name));
}

/// Returns the name of the bug that is on for this thread.
#[inline]
#[must_use]
pub fn active() -> Option<&'static str> {
    ACTIVE.get()
}
