//! Finds tests that can pass without running. A test with a missing prerequisite must fail, or be reported as ignored.

use super::source::{code, mentions};
use super::tree::File;

/// Functions that rerun the test in a child process. The outer run returns after the inner one has passed.
const RERUNS: [&str; 3] = ["enter", "on_a_small_disk", "start_in_network"];
/// Keywords of statements in which `return` ends a search or a task, and not the test.
const INNER_SCOPES: [&str; 5] = ["async", "fn", "for", "loop", "while"];

pub fn complaints(sources: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in sources
        .iter()
        .filter(|file| file.text.contains("test]") || file.text.contains("::test("))
    {
        let code = code(&file.text);
        for (at, _) in code.match_indices("#[test]").chain(code.match_indices("#[tokio::test")) {
            if let Some(offset) = early_return(&code[at..]) {
                let line = code[..at + offset].lines().count();
                complaints.push(format!(
                    "{}:{line}: the test returns early; let it fail, and declare its prerequisite (CONTRIBUTING.md)",
                    file.path
                ));
            }
        }
    }
    complaints
}

/// Returns the offset of a `return` that leaves the first function in `code` early.
fn early_return(code: &str) -> Option<usize> {
    let body = code.find('{')?;
    let (mut depth, mut start) = (0, body + 1);
    for (at, byte) in code.bytes().enumerate().skip(body) {
        match byte {
            b'{' | b'(' | b'[' => depth += 1,
            b'}' if depth == 1 => return None,
            b'}' | b')' | b']' => depth -= 1,
            b'r' if ["return;", "return,", "return }", "return Ok("]
                .iter()
                .any(|exit| code[at..].starts_with(exit)) =>
            {
                let statement = &code[start..at];
                let is_exempt = RERUNS
                    .iter()
                    .chain(&INNER_SCOPES)
                    .any(|word| !mentions(statement, word).is_empty());
                if !is_exempt && !has_closure(statement) {
                    return Some(at);
                }
            }
            _ => {}
        }
        if depth == 1 && matches!(byte, b';' | b'}') {
            start = at + 1;
        }
    }
    None
}

fn has_closure(statement: &str) -> bool {
    ["(|", "= |", ", |", "move |"]
        .iter()
        .any(|start| statement.contains(start))
}

#[test]
fn planted_early_returns_are_found() {
    let count = |body: &str| {
        complaints(&[File::new(
            "a.rs",
            &format!("#[test]\nfn t() {{\n{body}\n}}\nfn f() {{ return; }}"),
        )])
        .len()
    };
    for planted in [
        "let Some(set) = clients(\"api\") else { return };",
        "for a in b {}\nif !has_chromium() || is_missing(\"curl\") { return; }",
        "let told = match verify() { Err(_) => { return; } told => told };",
    ] {
        assert_eq!(count(planted), 1, "{planted}");
    }
    for harmless in [
        "let Some(network) = Network::enter(name, 3).unwrap() else { return; };",
        "spawn(move || { if done { return; } });",
        "for seed in 0..9 { if found { return; } }\npanic!();",
        "// return;",
    ] {
        assert_eq!(count(harmless), 0, "{harmless}");
    }
}
