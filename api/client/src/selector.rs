//! Building label selectors.

/// A label's value as it stands in a selector: `format!("team={}", quote("web,db"))`. Quotes take feature level 3.
pub use statemachine_rules::selector::quote;
