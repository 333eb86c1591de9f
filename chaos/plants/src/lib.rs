//! The switch with which a simulation or `./check plants` turns a planted bug on.
//!
//! Shipped code reads it through `statemachine_rules::is_planted`, and only with the feature `plants`. The switch belongs to
//! one thread. A simulation runs all its nodes and peers on one thread, so they all have the bug, and no other test has it.

use std::{cell::Cell, env, thread};

thread_local! {
    static ACTIVE: Cell<Option<&'static str>> = Cell::new(planted_in_test());
}

/// Returns the bug that `MESHKIT_PLANT` names, if this thread runs a test. The variable has no effect on a program.
fn planted_in_test() -> Option<&'static str> {
    // The test runner names each thread by the path of its test.
    thread::current().name().filter(|name| name.contains("::"))?;
    Some(env::var("MESHKIT_PLANT").ok()?.leak())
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
