//! The reasons why an agent cannot supervise its command.

/// A fault that only the operator can cure.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{detail}")]
pub struct Error {
    /// The fault, in the form "cannot X: reason".
    pub detail: String,
    /// The cure.
    pub hint: &'static str,
}
