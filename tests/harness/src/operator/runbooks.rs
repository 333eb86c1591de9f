//! Reads the commands that the documents print.

use std::{collections::BTreeMap, fs};

use crate::root;

/// Returns a page below `docs/`, or one of its [`sections`], such as `operating/nodes.md#grow-a-cluster`.
fn read(runbook: &str) -> String {
    let Some((page, anchor)) = runbook.split_once('#') else {
        return fs::read_to_string(root().join("docs").join(runbook)).unwrap();
    };
    sections(page)
        .remove(anchor)
        .unwrap_or_else(|| panic!("{runbook} does not exist"))
}

/// Returns the `##` sections of a page by their anchors. Their headings move up a level, so each reads like a page.
pub fn sections(page: &str) -> BTreeMap<String, String> {
    let section = |text: &str| {
        let heading = text.lines().next().unwrap_or_default();
        (heading.to_lowercase().replace(' ', "-"), text.replace("\n###", "\n##"))
    };
    read(page).split("\n## ").skip(1).map(section).collect()
}

/// Returns the commands of a runbook, in order.
pub fn commands_of(runbook: &str) -> Vec<String> {
    commands(&read(runbook))
}

/// Returns the commands under one heading of a runbook, in order. Panics if there are none.
pub fn commands_under(runbook: &str, heading: &str) -> Vec<String> {
    let text = read(runbook);
    let begin = format!("## {heading}\n");
    let mut sections = text.split_inclusive('\n').skip_while(|line| **line != begin).skip(1);
    let section: String = sections.by_ref().take_while(|line| !line.starts_with("## ")).collect();
    let found = commands(&section);
    assert!(!found.is_empty(), "{runbook} has nothing to type under `{heading}`");
    found
}

/// Returns the commands in a document's console blocks, without prompts. A trailing `\` continues a line.
pub fn commands(text: &str) -> Vec<String> {
    let mut commands = Vec::new();
    let mut inside = false;
    let mut open: Option<String> = None;
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            inside = !inside && line.trim() == "```console";
            continue;
        }
        let begun = open.take();
        let so_far = match (begun, line.trim_start().strip_prefix("$ ")) {
            (Some(begun), _) => format!("{begun} {}", line.trim()),
            (None, Some(command)) if inside => command.to_owned(),
            (None, _) => continue,
        };
        match so_far.strip_suffix('\\') {
            Some(begun) => open = Some(begun.trim_end().to_owned()),
            None => commands.push(without_comment(&so_far)),
        }
    }
    commands
}

/// Removes a comment. The documents start one with two spaces and `#`.
fn without_comment(command: &str) -> String {
    command.split("  #").next().unwrap_or_default().trim().to_owned()
}

/// Returns the commands under each heading of a runbook, in order. A subheading is named `heading: subheading`.
pub fn steps_of(name: &str) -> Vec<(String, Vec<String>)> {
    let text = read(name);
    let mut steps: Vec<(String, Vec<String>)> = Vec::new();
    let mut section = String::new();
    for line in text.lines() {
        if let Some(heading) = line.strip_prefix("## ") {
            section = heading.to_owned();
        } else if let Some(heading) = line.strip_prefix("### ") {
            steps.push((format!("{section}: {heading}"), Vec::new()));
            continue;
        }
        if line.starts_with("## ") {
            steps.push((section.clone(), Vec::new()));
        } else if let Some(command) = line.strip_prefix("$ ") {
            steps.last_mut().unwrap().1.push(command.to_owned());
        }
    }
    steps.retain(|(_, commands)| !commands.is_empty());
    steps
}
