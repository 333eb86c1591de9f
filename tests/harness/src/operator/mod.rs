//! Does an operator's work: runs `mesh`, the runbooks and shell commands.

pub mod alarms;
pub mod members;
pub mod restarts;
pub mod restore;
pub mod rotation;
pub mod runbooks;
pub mod shell;
pub mod watching;
