//! Building label selectors.

/// Quotes a label's value for a selector: `format!("team={}", quote("web,db"))`.
pub use statemachine_rules::selector::quote;
