//! The parts of a record that the result of a mutation shows.

use super::{
    Show,
    diff::{self, Difference},
};
use crate::failure::Failure;

/// A record that commands change.
pub trait MutableRecord: Show + Sized {
    /// Returns the record's status as one word, such as "active". Empty if it has none.
    fn standing(&self) -> String;
    fn version(&self) -> u64;
    fn changed_revision(&self) -> u64;
    /// Returns the differences between two states of the record.
    fn differences(before: Option<&Self>, after: Option<&Self>) -> Result<Vec<Difference>, Failure> {
        diff::between(before, after)
    }
}
