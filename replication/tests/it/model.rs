//! An explicit-state model of fencing and failover. Change it together with the protocol.
//!
//! Each cluster is one log, and each voter runs the product's own `Ballot`. The model checks that at most one cluster
//! serves, that none serves a replaced history, and that a connected majority serves again without an operator.
//! A cluster that notices a rollback of its disks fences itself as a recovered one does, so `recover` stands for both.
//! `MESHKIT_MODEL=large` adds larger sizes, which take minutes. `--nocapture` prints sizes and counterexamples.
#![allow(clippy::print_stdout)]

mod protocol;
mod search;
mod state;

use protocol::{Model, Rule};
use state::{Budget, Flaw};

/// Returns two clusters and a witness. Each word of `events` allows one event of that kind.
fn with_witness(events: &str) -> Model {
    let mut budget = Budget::default();
    for event in events.split(' ') {
        *match event {
            "write" => &mut budget.write,
            "freeze" => &mut budget.freeze,
            "promote" => &mut budget.promote,
            "reclaim" => &mut budget.reclaim,
            "crash" => &mut budget.crash,
            "recover" => &mut budget.recover,
            "replace" => &mut budget.replace,
            "change" => &mut budget.change,
            _ => panic!("unknown event {event}"),
        } += 1;
    }
    Model {
        clusters: 2,
        witnesses: 1,
        voters: 0b111,
        wanted: 0b111,
        tick_s: 6,
        budget,
        checks_liveness: false,
        without: None,
    }
}

fn no_witness(events: &str) -> Model {
    Model {
        witnesses: 0,
        voters: 0b11,
        ..with_witness(events)
    }
}

fn manual(events: &str) -> Model {
    Model {
        voters: 0,
        ..no_witness(events)
    }
}

fn three_clusters(events: &str) -> Model {
    Model {
        clusters: 3,
        witnesses: 0,
        ..with_witness(events)
    }
}

fn three_clusters_and_witness(events: &str) -> Model {
    Model {
        clusters: 3,
        voters: 0b1111,
        ..with_witness(events)
    }
}

fn witness_added(events: &str) -> Model {
    Model {
        voters: 0b11,
        ..with_witness(events)
    }
}

fn witness_moved(events: &str) -> Model {
    Model {
        witnesses: 2,
        wanted: 0b1011,
        ..with_witness(events)
    }
}

fn live(model: Model) -> Model {
    Model {
        checks_liveness: true,
        ..model
    }
}

/// Halves the tick, so that leases and promises overlap in part.
fn staggered(model: Model) -> Model {
    Model { tick_s: 3, ..model }
}

#[test]
fn protocol_has_no_flaw_in_any_interleaving() {
    let mut models = vec![
        staggered(with_witness("write freeze promote")),
        live(with_witness("freeze promote reclaim")),
        with_witness("write promote reclaim crash"),
        with_witness("write promote recover"),
        with_witness("write promote replace"),
        live(no_witness("write freeze promote reclaim crash")),
        live(manual("write freeze promote promote")),
        three_clusters("write promote"),
        witness_added("write change promote"),
        witness_moved("change promote"),
    ];
    if std::env::var("MESHKIT_MODEL").is_ok_and(|size| size == "large") {
        models.extend([
            live(staggered(with_witness("write freeze promote reclaim crash"))),
            with_witness("write freeze promote promote reclaim crash"),
            with_witness("write freeze freeze promote reclaim reclaim"),
            with_witness("write freeze promote promote recover"),
            with_witness("write promote reclaim crash recover replace"),
            three_clusters("write freeze promote crash"),
            three_clusters("write promote promote reclaim"),
            three_clusters_and_witness("write promote reclaim"),
            witness_moved("change change promote promote"),
        ]);
    }
    for model in models {
        match model.check() {
            Ok(states) => println!("{states} states: {model:?}"),
            Err(counterexample) => panic!("{model:?}\n{counterexample:?}"),
        }
    }
}

#[test]
fn leaving_out_any_rule_has_a_counterexample() {
    use {Flaw::*, Rule::*};
    for (rule, model, flaw) in [
        (
            PromiseOutlastsLease,
            staggered(with_witness("promote")),
            TwoClustersServe,
        ),
        (CandidateVotesForItself, no_witness("promote"), TwoClustersServe),
        (QuietAfterRestart, with_witness("promote crash"), TwoClustersServe),
        (LeadershipConfirmed, with_witness("promote crash"), TwoClustersServe),
        (ActiveReclaims, live(with_witness("promote")), NoClusterServesAgain),
        (
            OnlyNewestTermReclaims,
            with_witness("write promote reclaim"),
            ServesReplacedHistory,
        ),
        (
            PromiseNeedsStoredEpoch,
            with_witness("write promote reclaim crash"),
            ServesReplacedHistory,
        ),
        (SeizeIsConditional, with_witness("promote reclaim"), TermGoesBack),
        (HandOverKeepsEpoch, with_witness("freeze promote"), TermUsedTwice),
        (HandOverNeedsFreeze, with_witness("write freeze"), HandOverLacksWrite),
        (
            WitnessCarriesHandOver,
            live(with_witness("freeze")),
            NoClusterServesAgain,
        ),
        (
            PassiveExportsTail,
            with_witness("write promote recover"),
            WriteWipedUnexported,
        ),
        (RecoveredClusterIsFenced, with_witness("recover"), TwoClustersServe),
        (
            LostStateIsRelearned,
            with_witness("write promote replace"),
            TwoClustersServe,
        ),
        (
            LostStateIsRelearned,
            with_witness("promote promote recover"),
            TermUsedTwice,
        ),
        (SettleNeedsMajorities, witness_moved("change promote"), TwoClustersServe),
        (StaleVotersAreRefused, witness_moved("change promote"), TwoClustersServe),
    ] {
        let without = Some(rule);
        let found = Model { without, ..model }
            .check()
            .expect_err(&format!("no flaw without {rule:?}"));
        println!("without {rule:?}: {:?} after {:?}", found.flaw, found.trace);
        assert_eq!(found.flaw, flaw, "without {rule:?}");
    }
}
