//! The measured value and the limit of a check or a guardrail, as tables show them.

use super::sanitize;

/// A check's figures, as the API returns them.
pub struct Figures<'a> {
    /// The error code if the check fails.
    pub code: &'a str,
    /// The rule. It tells apart the checks that share a code.
    pub rule: &'a str,
    /// True if the check passed.
    pub passed: bool,
    /// The measured value.
    pub measured: &'a str,
    /// The value that it was compared with.
    pub limit: &'a str,
}

/// Returns the word that precedes a numeric limit, and the wording of a bare number. `(s)` marks a plural.
fn wording(code: &str, rule: &str) -> (&'static str, &'static str) {
    match (code, rule) {
        ("active_peers_low", _) => ("minimum", "# active peer(s)"),
        ("no_eligible_peer", _) => ("minimum", "# eligible peer(s)"),
        ("nothing_selected", _) => ("minimum", "# peer(s)"),
        ("last_active_cluster", _) => ("minimum", "# active cluster(s)"),
        ("nothing_to_roll_back", _) => ("minimum", "# shard(s)"),
        ("no_takeover_quorum", _) => ("minimum", "# vote(s)"),
        ("active_still_alive" | "history_in_use", _) => ("minimum", "#"),
        ("feature_level_too_low", _) | (_, "all its nodes support the feature level") => ("minimum", "level #"),
        (
            _,
            "its free disk space is twice the state"
            | "its leader's certificate does not expire soon"
            | "the peers reach it",
        ) => ("minimum", "#"),
        ("revision_mismatch", _) => ("expected", "revision #"),
        ("selection_changed", _) => ("expected", "# peer(s)"),
        ("shard_count_fixed", _) => ("expected", "# shard(s)"),
        ("shards_changed", _) => ("expected", "epoch #"),
        ("etag_mismatch" | "stale_token", _) => ("expected", "#"),
        ("feature_level_unknown", _) => ("limit", "level #"),
        ("history_held", _) | (_, "the revision is there") => ("limit", "revision #"),
        ("selection_too_large" | "join_limit", _) => ("limit", "# peer(s)"),
        ("peer_owns_shards", _) => ("limit", "# shard(s)"),
        ("shard_has_readers", _) => ("limit", "# reader(s)"),
        ("namespace_in_use", _) => ("limit", "# enabled shard(s)"),
        ("approval_given", _) => ("limit", "# earlier approval(s)"),
        (_, "no cluster is being seeded") => ("limit", "# cluster(s)"),
        (_, "it has not voted for a later epoch") => ("limit", "epoch #"),
        _ => ("limit", "#"),
    }
}

impl Figures<'_> {
    /// Describes the measured value with its limit: `2 active peers, minimum 1`.
    ///
    /// A passed check omits a limit that is no number, because such a limit only repeats the rule.
    pub fn describe(&self) -> String {
        let (bound, template) = wording(self.code, self.rule);
        let measured = match (self.measured.parse::<u64>(), self.code) {
            (Ok(number), _) => template
                .replace("(s)", if number == 1 { "" } else { "s" })
                .replace('#', self.measured),
            (Err(_), "cluster_lagging") => format!("{} behind", self.measured),
            (Err(_), "history_in_use") => format!("{} old", self.measured),
            (Err(_), "approval_expired") => format!("{} overdue", self.measured),
            (Err(_), _) if self.rule == "the peers reach it" => format!("{} peers", self.measured),
            // The API names the resource in the plural.
            (Err(_), "resource_exhausted") if self.measured.starts_with("1 ") => singular(self.measured),
            (Err(_), _) => self.measured.to_owned(),
        };
        let limit = self.limit.trim_start_matches("at most ");
        let text = match limit.starts_with(|first: char| first.is_ascii_digit()) {
            true => format!("{measured}, {bound} {limit}"),
            false if self.passed || limit.is_empty() => measured,
            // The limit of these checks is the value that is not allowed.
            false if matches!(self.code, "approval_own" | "shard_there") => measured,
            false => format!("{measured}, needs {limit}"),
        };
        sanitize(&text).into_owned()
    }
}

/// Puts the first plural of a phrase into the singular: `1 move in flight`.
fn singular(phrase: &str) -> String {
    format!("{phrase} ").replacen("s ", " ", 1).trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_name_their_unit_and_the_kind_of_limit() {
        const READY: &str = "cluster_not_ready";
        for (code, rule, measured, limit, shown) in [
            ("no_takeover_quorum", "", "1", "2", "1 vote, minimum 2"),
            ("nothing_to_roll_back", "", "0", "1", "0 shards, minimum 1"),
            ("revision_mismatch", "", "9", "7", "revision 9, expected 7"),
            ("cluster_lagging", "", "9 ms", "5 ms", "9 ms behind, limit 5 ms"),
            ("resource_exhausted", "", "1 moves of p1", "1", "1 move of p1, limit 1"),
            (
                READY,
                "all its nodes support the feature level",
                "3",
                "4",
                "level 3, minimum 4",
            ),
            (
                READY,
                "the peers reach it",
                "1 of 2",
                "95 %",
                "1 of 2 peers, minimum 95 %",
            ),
            (
                READY,
                "",
                "9 ms of silence",
                "at most 5 ms",
                "9 ms of silence, limit 5 ms",
            ),
            (READY, "it is passive", "fenced", "passive", "fenced, needs passive"),
        ] {
            let passed = false;
            let figures = Figures {
                code,
                rule,
                passed,
                measured,
                limit,
            };
            assert_eq!(figures.describe(), shown);
        }
    }
}
