//! Building label selectors.

/// Quotes a label's value for a selector: `format!("team={}", quote("web,db"))`. Quotes need feature level 3.
pub use statemachine_rules::selector::quote;
