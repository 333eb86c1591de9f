//! Every mutation has an approval rule, or a stated reason why it needs none.

use std::collections::BTreeSet;

use statemachine::protection::{UNPROTECTED, is_protected};

fn actions() -> BTreeSet<String> {
    let methods = proto::methods::all().iter().filter(|method| method.mutation);
    methods.map(|method| method.action.clone()).collect()
}

/// Actions that are neither protected nor free, or both.
fn undecided(actions: &BTreeSet<String>) -> Vec<&String> {
    let is_free = |action: &str| UNPROTECTED.iter().any(|(free, _)| *free == action);
    actions
        .iter()
        .filter(|action| is_protected(action) == is_free(action))
        .collect()
}

#[test]
fn no_severe_action_lacks_an_approval_rule() {
    let actions = actions();
    assert!(actions.len() > 25, "only {} actions were found", actions.len());
    assert_eq!(
        undecided(&actions),
        Vec::<&String>::new(),
        "see statemachine/src/state/protection.rs"
    );
}

#[test]
fn action_without_a_rule_is_found() {
    assert_eq!(undecided(&["peers.melt".to_owned()].into()), ["peers.melt"]);
}
