//! Pins every text that apply stores at a released feature level. Nodes of two releases hash the same units, so a
//! text may change only with a new level (docs/internals/adding-a-command.md).
//!
//! Each line of a golden file is one unit: its action, its outcome, its texts, and a prefix of its hash.

mod mesh;
mod request_rules;
mod services;
mod shards;
mod variants;

use std::fmt::Write as _;

use meshkit_statemachine::{
    Command, Origin, Outcome, Proposal, Record, Rejection, audit,
    codec::{self, Format},
};

use crate::{encodings::golden, world::World};

/// A mesh whose units are written to a transcript.
struct Script {
    world: World,
    text: String,
}

impl Script {
    fn at_level(level: u32) -> Self {
        Self {
            world: World::at_level(level),
            text: String::new(),
        }
    }

    fn title(&mut self, title: &str) {
        writeln!(self.text, "\n# {title}").unwrap();
    }

    fn run(&mut self, command: impl Into<Command>) -> Outcome {
        self.run_as("alice", "", command)
    }

    fn run_as(&mut self, actor: &str, reason: &str, command: impl Into<Command>) -> Outcome {
        let mut proposal = self.world.proposal(command.into());
        proposal.origin = Origin {
            actor: actor.into(),
            reason: reason.into(),
            ..proposal.origin
        };
        self.propose(proposal)
    }

    fn propose(&mut self, proposal: Proposal) -> Outcome {
        let unit = self.world.propose(proposal).unit.clone();
        let bytes = codec::encode(Format::Unit, &unit.outcome);
        let hash = audit::fingerprint(&bytes).to_string();
        let texts = texts(&unit.outcome);
        writeln!(self.text, "{} {} #{}", unit.action, texts, &hash[..8]).unwrap();
        unit.outcome
    }
}

/// Formats the outcome with the texts that apply generated.
fn texts(outcome: &Outcome) -> String {
    let (word, changes) = match outcome {
        Outcome::Rejected(rejection) => {
            return format!("{}: {}", rejection.code(), of_rejection(rejection).join(" | "));
        }
        Outcome::Replayed { .. } => return "replayed".to_owned(),
        Outcome::Applied { changes, .. } => ("applied", changes),
        Outcome::Staged { changes, .. } => ("staged", changes),
    };
    let mut texts = Vec::new();
    for after in changes.iter().filter_map(|change| change.after.as_ref()) {
        match after {
            Record::Operation(operation) => {
                texts.push(operation.detail.clone());
                texts.extend(operation.steps.iter().map(|step| format!("({})", step.name)));
            }
            Record::Approval(approval) => texts.push(approval.detail.clone()),
            _ => {}
        }
    }
    format!("{word}: {}", texts.join(" | "))
}

/// Returns the texts in a rejection. The hash covers its names and numbers.
fn of_rejection(rejection: &Rejection) -> Vec<&str> {
    match rejection {
        Rejection::InvalidArgument { field, why } => vec![field, why],
        Rejection::NotFound { kind, .. } | Rejection::AlreadyExists { kind, .. } => vec![kind],
        Rejection::ResourceExhausted { what, .. } => vec![what],
        Rejection::ApprovalStale { why, .. } | Rejection::TargetUnfit { why, .. } => vec![why],
        Rejection::ShardTransition { action, .. } => vec![action],
        Rejection::NotWaitedFor { waits_for, .. } => vec![waits_for],
        _ => Vec::new(),
    }
}

#[test]
fn texts_of_level_2_are_those_of_the_first_release() {
    golden("texts-level-2.txt", &all_scenarios(2));
}

#[test]
fn texts_of_level_3_are_those_of_the_second_release() {
    golden("texts-level-3.txt", &all_scenarios(3));
}

#[test]
fn texts_of_level_4_are_those_of_the_third_release() {
    golden("texts-level-4.txt", &all_scenarios(4));
}

#[test]
fn texts_of_level_5_are_those_of_the_fourth_release() {
    golden("texts-level-5.txt", &all_scenarios(5));

    let mut script = Script::at_level(5);
    services::level_5(&mut script);
    golden("texts-level-5-services.txt", &script.text);
}

#[test]
fn texts_of_level_6_are_those_of_the_fifth_release() {
    golden("texts-level-6.txt", &all_scenarios(6));

    let mut script = Script::at_level(6);
    request_rules::level_6(&mut script);
    golden("texts-level-6-request-rules.txt", &script.text);
}

fn all_scenarios(level: u32) -> String {
    let mut script = Script::at_level(level);
    mesh::every_level(&mut script);
    let mut all = script.text;
    for scenario in [
        mesh::drains as fn(&mut Script),
        mesh::unfinished_drains,
        mesh::approvals,
        mesh::others,
        shards::namespaces,
        shards::moves,
        shards::reshapes,
        shards::drains,
        shards::moves_that_drains_wait_for,
    ] {
        let mut script = Script::at_level(level);
        scenario(&mut script);
        all.push_str(&script.text);
    }
    all
}
