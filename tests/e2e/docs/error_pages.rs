//! Every error code has one section in `docs/reference/errors/`. Its line of statuses and the index are generated.

use std::collections::BTreeMap;

use proto::codes::Code;

use super::golden::{self, read};

const FOLDER: &str = "docs/reference/errors";
const PAGES: [&str; 7] = [
    "requests",
    "access",
    "availability",
    "shards",
    "nodes",
    "regions",
    "cli",
];

/// Returns the line of statuses of every error code.
fn statuses() -> BTreeMap<String, String> {
    // This file adds the server's own rules.
    let published = read("api/server/tests/golden/error_codes.txt");
    let names = published.lines().filter_map(|line| line.split(' ').next());
    let mut names: Vec<&str> = names.collect();
    names.extend(Code::ALL.map(Code::as_str));
    names.extend(statemachine::REJECTION_CODES.iter().copied());
    let mut lines = BTreeMap::new();
    for name in names.into_iter().filter(|name| *name != Code::Rule.as_str()) {
        let code = Code::of(name);
        let (http, grpc, exit) = (code.http(), code.grpc(), code.exit());
        let retryable = if code.is_retryable() { ", retryable" } else { "" };
        lines.insert(
            name.to_owned(),
            format!("HTTP {http}, `{grpc:?}`, exit {exit}{retryable}"),
        );
    }
    for name in literals("api/client/src/code.rs", "pub fn exit_code(") {
        let exit = api_client::exit_code(&name, tonic::Code::Unknown);
        lines.entry(name).or_insert(format!("Exit {exit}"));
    }
    for name in literals("raft/src/net/message.rs", "impl JoinRefusal {") {
        lines.entry(name).or_insert("Exit 2 of `meshkit-node join`".to_owned());
    }
    assert!(lines.len() > 20, "only {} codes were found", lines.len());
    lines
}

/// Returns the string literals in the top-level item of a source file that begins with `start`.
fn literals(path: &str, start: &str) -> Vec<String> {
    let source = read(path);
    let (item, _) = source.split_once(start).unwrap().1.split_once("\n}").unwrap();
    item.split('"').skip(1).step_by(2).map(str::to_owned).collect()
}

fn code_of_heading(block: &str) -> Option<&str> {
    block.strip_prefix("## `")?.strip_suffix('`')
}

/// Returns the page with the current statuses, as a quotation after each heading. Removes its codes from `missing`.
fn with_statuses(page: &str, missing: &mut BTreeMap<String, String>) -> Result<String, String> {
    let mut blocks = Vec::new();
    for block in page.split("\n\n").filter(|block| !block.starts_with("> ")) {
        blocks.push(block.to_owned());
        if let Some(code) = code_of_heading(block) {
            let line = missing.remove(code).ok_or(format!("{code} is stale or listed twice"))?;
            blocks.push(format!("> {line}"));
        }
    }
    Ok(blocks.join("\n\n"))
}

#[test]
fn error_pages_are_up_to_date() {
    let (mut missing, mut index) = (statuses(), String::from("\n| page | codes |\n|---|---|\n"));
    for name in PAGES {
        let path = format!("{FOLDER}/{name}.md");
        let page = with_statuses(&read(&path), &mut missing).unwrap();
        golden::check(&path, &page);
        let title = page.lines().next().unwrap().trim_start_matches("# ");
        let codes = page.lines().filter_map(code_of_heading);
        let mut links: Vec<_> = codes.map(|code| format!("[`{code}`]({name}.md#{code})")).collect();
        links.sort();
        index += &format!("| [{title}]({name}.md) | {} |\n", links.join(", "));
    }
    assert!(missing.is_empty(), "{FOLDER} needs a section for each of {missing:#?}");
    golden::check_block(&format!("{FOLDER}/README.md"), &index);
}

#[test]
fn missing_stale_and_outdated_codes_are_found() {
    let mut missing = statuses();
    let page = with_statuses("## `not_found`\n\n> HTTP 200\n\nText.", &mut missing).unwrap();
    assert_eq!(page, "## `not_found`\n\n> HTTP 404, `NotFound`, exit 1\n\nText.");
    assert!(missing.contains_key("compacted") && !missing.contains_key("not_found"));
    assert!(with_statuses("## `retired`\n\nText.", &mut missing).is_err());
}
