//! Works on the stores of a node that is not running: format check, restore from a backup, recovery as a single node.

mod fence;
pub(crate) mod format;
pub mod restore;
pub mod single;
