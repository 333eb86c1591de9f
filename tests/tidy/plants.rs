//! Planted bugs: each is listed and is in shipped code, no other code knows it, and only the simulation can turn it on.

use std::collections::BTreeSet;

use super::{
    source::{code, mentions, without_tests},
    tree::{File, Tree},
};

const LIST: &str = "chaos/src/plant.rs";
/// The only files that may name the function that turns a bug on.
const SWITCHES: [&str; 2] = ["chaos/plants/src/lib.rs", "chaos/src/main.rs"];

/// Returns the string literal with this number, counted from 0, after each occurrence of `call`.
fn literals<'a>(text: &'a str, call: &'a str, number: usize) -> impl Iterator<Item = &'a str> {
    let calls = text.split(call).skip(1);
    calls.filter_map(move |rest| rest.split('"').nth(number * 2))
}

fn complaints(sources: &[File]) -> Vec<String> {
    let list = sources.iter().filter(|file| file.path == LIST);
    let listed: BTreeSet<_> = list.flat_map(|file| literals(&file.text, "Plant::new(\"", 1)).collect();
    let (mut complaints, mut unplanted) = (Vec::new(), listed.clone());
    for file @ File { path, text } in sources.iter().filter(|file| file.path != LIST) {
        let is_shipped = !file.is_test() && !path.starts_with("chaos/");
        let shipped = if is_shipped { without_tests(text) } else { "" };
        for name in literals(shipped, "is_planted(\"", 0) {
            unplanted.remove(name);
            if !listed.contains(name) {
                complaints.push(format!("{path}: {name} is missing from {LIST}"));
            }
        }
        let rest = &text[shipped.len()..];
        let known = listed.iter().filter(|name| rest.contains(&format!("\"{name}\"")));
        complaints.extend(known.map(|name| format!("{path}: only shipped code may name the planted bug {name}")));
        if text.contains("switch_on")
            && !SWITCHES.contains(&path.as_str())
            && !mentions(&code(text), "switch_on").is_empty()
        {
            complaints.push(format!(
                "{path}: only the simulation's program may turn a planted bug on"
            ));
        }
    }
    complaints.extend(
        unplanted
            .iter()
            .map(|name| format!("{LIST}: no shipped code has {name}")),
    );
    complaints
}

#[test]
fn planted_bugs_are_listed_and_known_only_to_shipped_code() {
    super::none(&complaints(&Tree::load().sources()));
}

#[test]
fn misplaced_plants_and_switches_are_found() {
    let check = |path, text| {
        complaints(&[
            File::new(LIST, r#"Plant::new("run", "bug", "It is wrong.")"#),
            File::new(path, text),
        ])
        .join("\n")
    };
    let site = r#"is_planted("bug")"#;
    assert_eq!(check("raft/src/log.rs", site), "");
    for (path, text, complaint) in [
        ("raft/src/log.rs", "", "no shipped code has bug"),
        ("raft/src/log.rs", r#"is_planted("other")"#, "other is missing"),
        ("chaos/src/run.rs", site, "only shipped code"),
        ("raft/tests/it/log.rs", r#"["--plant", "bug"]"#, "only shipped code"),
        (
            "node/src/main.rs",
            "chaos_plants::switch_on(name)",
            "only the simulation's program",
        ),
    ] {
        assert!(check(path, text).contains(complaint), "{path}: {text}");
    }
}
