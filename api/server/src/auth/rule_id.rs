//! Identifies the grants and bindings that a caller's rights come from. Watches and sessions end with them.

use statemachine::audit::request_hash;

/// A hash of one grant's or binding's content. It is the same on all nodes that have the rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct RuleId(pub(super) [u8; 8]);

impl RuleId {
    pub(super) fn of(parts: &[&str]) -> Self {
        let hash = request_hash(&Vec::from_iter(parts.iter().map(|part| part.as_bytes())));
        Self(std::array::from_fn(|at| hash.0[at]))
    }
}
