//! The inputs of a handler, and the functions with which it declares its checks.

use std::{cell::RefCell, fmt::Display};

use crate::{Check, MeshState, Origin, Position, Rejection, Rule, Stamp};

/// The inputs of a handler.
pub struct View<'a> {
    /// The mesh state before the command.
    pub mesh: &'a MeshState,
    /// The position that the command takes.
    pub position: Position,
    /// The leader's clocks. Apply has adjusted the mesh time so that it never decreases.
    pub stamp: Stamp,
    /// The requester and the reason.
    pub origin: &'a Origin,
    /// Collects the checks during a preview.
    pub checks: Option<&'a Checks>,
}

/// Collects the checks of a preview.
#[derive(Debug, Default)]
pub struct Checks(RefCell<Vec<Check>>);

impl Checks {
    pub(crate) fn into_inner(self) -> Vec<Check> {
        self.0.into_inner()
    }
}

impl View<'_> {
    /// Declares one check: the `measured` value, its `limit`, the result, and the rejection to return on failure.
    ///
    /// # Errors
    /// Returns `rejection()` if the check did not pass.
    pub fn check(
        &self,
        rule: &'static Rule,
        measured: impl Display,
        limit: impl Display,
        passed: bool,
        rejection: impl FnOnce() -> Rejection,
    ) -> Result<(), Rejection> {
        self.record_check(rule, measured, limit, passed);
        if passed { Ok(()) } else { Err(rejection()) }
    }

    /// Declares a check whose result the caller has already computed.
    ///
    /// # Errors
    /// Returns the error in `checked`.
    pub fn check_result(&self, rule: &'static Rule, checked: Result<(), Rejection>) -> Result<(), Rejection> {
        let (measured, limit) = checked.as_ref().err().map(Rejection::measure).unwrap_or_default();
        self.record_check(rule, measured, limit, checked.is_ok());
        checked
    }

    /// Adds a passed check to the preview of a dry run. It cannot reject the command.
    pub fn record_passed_check(&self, rule: &'static Rule, measured: impl Display, limit: impl Display) {
        self.record_check(rule, measured, limit, true);
    }

    fn record_check(&self, rule: &'static Rule, measured: impl Display, limit: impl Display, passed: bool) {
        if let Some(Checks(made)) = self.checks {
            made.borrow_mut().push(Check {
                rule,
                measured: measured.to_string(),
                limit: limit.to_string(),
                passed,
            });
        }
    }
}
