//! The measured value and the limit of a check or a guardrail, as tables show them.

use super::sanitize;

/// Error codes of the checks whose limit is a minimum.
const MINIMUM_CODES: [&str; 5] = [
    "active_peers_low",
    "feature_level_too_low",
    "history_in_use",
    "last_active_cluster",
    "nothing_selected",
];

/// Describes a measured value with its limit: `2, minimum 1`. `code` is the error code if the check fails.
///
/// A passed check omits a limit that is no number, because such a limit only repeats the rule.
pub fn describe_values(code: &str, passed: bool, measured: &str, limit: &str) -> String {
    let measured = sanitize(measured);
    if passed && !limit.starts_with(|first: char| first.is_ascii_digit()) {
        return measured.into_owned();
    }
    let bound = if MINIMUM_CODES.contains(&code) {
        "minimum"
    } else {
        "limit"
    };
    format!("{measured}, {bound} {}", sanitize(limit))
}
