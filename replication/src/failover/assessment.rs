//! The result of checking a failover, as a dry run shows it.

use proto::v1::{self, preview::Check, preview::check::Verdict};
use statemachine::{ClusterId, MeshState, Rejection};

const NOT_READY: &str = "cluster_not_ready";

/// The checks of a failover.
#[derive(Debug, Clone)]
pub struct Assessment {
    /// The cluster that takes over.
    pub to: ClusterId,
    /// Has `revision`, `checks`, `loss`, `notes` and `epoch`.
    pub preview: v1::Preview,
    /// The refusal for the first failed check.
    pub refusal: Option<Rejection>,
}

/// A condition of a planned failover.
pub(super) struct Rule {
    pub name: &'static str,
    /// The operator's next step if it fails. `{id}` stands for the successor.
    pub hint: &'static str,
}

impl Assessment {
    pub(super) fn new(to: &ClusterId, mesh: &MeshState) -> Self {
        let preview = v1::Preview {
            revision: mesh.position().revision.0,
            epoch: Some(mesh.epoch().0),
            notes: mesh.failovers_warning().into_iter().collect(),
            ..Default::default()
        };
        Self {
            to: to.clone(),
            preview,
            refusal: None,
        }
    }

    /// Records a check that refuses with `cluster_not_ready`.
    pub(super) fn check(&mut self, rule: &Rule, passed: bool, measured: impl ToString, limit: impl ToString) {
        let refusal = Rejection::ClusterNotReady {
            cluster: self.to.clone(),
            rule: rule.name.into(),
            measured: measured.to_string(),
            limit: limit.to_string(),
            next: rule.hint.replace("{id}", self.to.as_str()),
        };
        self.check_or_reject(rule.name, passed, refusal);
    }

    /// Records a pass-or-fail check. The error is shown as the measured value.
    pub(super) fn check_outcome(&mut self, rule: &Rule, outcome: &Result<(), String>) {
        match outcome {
            Ok(()) => self.pass(rule.name, NOT_READY, String::new()),
            Err(why) => self.check(rule, false, format!("an error ({why})"), "success"),
        }
    }

    /// Records a check whose code, measured value and limit are those of its refusal.
    pub(super) fn check_or_reject(&mut self, rule: &str, passed: bool, refusal: Rejection) {
        let verdict = if passed { Verdict::Passed } else { Verdict::Failed };
        let (measured, limit) = refusal.measure();
        self.preview.checks.push(Check {
            measured,
            limit,
            ..new_check(rule, refusal.code(), verdict)
        });
        if !passed {
            self.refusal.get_or_insert(refusal);
        }
    }

    /// Records a passed check, with a sentence that the CLI prints in place of the rule.
    pub(super) fn pass(&mut self, rule: &str, code: &str, detail: String) {
        self.preview.checks.push(Check {
            detail,
            ..new_check(rule, code, Verdict::Passed)
        });
    }

    pub(super) fn skip(&mut self, rule: &Rule, why: &str) {
        self.preview.checks.push(Check {
            detail: why.to_owned(),
            ..new_check(rule.name, NOT_READY, Verdict::NotMade)
        });
    }

    pub(super) fn add_note(&mut self, note: String) {
        self.preview.notes.push(note);
    }
}

fn new_check(rule: &str, code: &str, verdict: Verdict) -> Check {
    Check {
        rule: rule.to_owned(),
        code: code.to_owned(),
        verdict: verdict.into(),
        ..Check::default()
    }
}

/// Returns "1 peer" or "2 peers".
pub(super) fn format_count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
