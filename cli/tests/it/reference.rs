//! Generates `docs/reference/commands.md` from the command tree, and tests that it is up to date.

use clap::{Arg, Command};
use meshkit_cli::COMMAND_GROUPS;

use crate::golden::check;

const INTRODUCTION: &str = "\
# Commands

<!-- Generated from the command tree. To update it, run the tests of cli/ with UPDATE_GOLDEN=1. -->

This page lists every command of `mesh` with its arguments and flags. `mesh COMMAND --help` explains each flag.
A command that is marked *(asks)* prompts before it acts. [The command line](cli.md) has the rules that commands share.

<!-- commands: begin -->
";

/// Returns the rows of a command's verbs, or its own row if it has none.
fn command_rows(command: &Command, parent: &str, change_flags: &[&Arg]) -> String {
    let path = format!("{parent} {}", command.get_name());
    if command.has_subcommands() {
        let verbs = command.get_subcommands().filter(|verb| !verb.is_hide_set());
        return verbs.map(|verb| command_rows(verb, &path, change_flags)).collect();
    }
    let visible = command
        .get_arguments()
        .filter(|argument| !argument.is_hide_set() && !argument.is_global_set());
    let mut names: Vec<_> = visible.map(name).collect();
    let shared: Vec<_> = change_flags.iter().copied().map(name).collect();
    if shared.iter().all(|flag| names.contains(flag)) {
        names.retain(|flag| !shared.contains(flag));
        names.push("[change flags](#change-flags)".to_owned());
    }
    if path == "mesh agent" {
        names = vec!["[agent flags](#agent-flags)".to_owned()];
    }
    row(&[
        format!("`{path}`"),
        command.get_about().unwrap().to_string(),
        names.join(" "),
    ])
}

fn name(argument: &Arg) -> String {
    match argument.get_long() {
        Some(long) => format!("`--{long}`"),
        None => format!("`{}`", argument.get_value_names().unwrap()[0]),
    }
}

fn flag_table(heading: &str, flags: &[&Arg]) -> String {
    let mut table = format!("\n{heading}\n\n| flag | meaning |\n|---|---|\n");
    for flag in flags {
        let short = flag.get_short().map(|short| format!("`-{short}`, "));
        let mut usage = short.unwrap_or_default() + &name(flag);
        let mut meaning = flag.get_help().unwrap().to_string();
        if flag.get_action().takes_values() && !flag.is_positional() {
            usage.insert_str(usage.len() - 1, &format!(" {}", flag.get_value_names().unwrap()[0]));
            for default in flag.get_default_values().iter().filter(|value| !value.is_empty()) {
                meaning += &format!(" [default: {}]", default.to_string_lossy());
            }
            for choice in flag.get_possible_values() {
                let help = choice.get_help().map(|help| format!(": {help}"));
                meaning += &format!("<br>`{}`{}", choice.get_name(), help.unwrap_or_default());
            }
        }
        table += &row(&[usage, meaning]);
    }
    table
}

fn row(cells: &[String]) -> String {
    let cells: Vec<_> = cells.iter().map(|cell| cell.replace('|', "\\|")).collect();
    format!("| {} |\n", cells.join(" | "))
}

fn flags_under<'a>(command: &'a Command, heading: Option<&str>) -> Vec<&'a Arg> {
    let flags = command.get_arguments();
    flags.filter(|flag| flag.get_help_heading() == heading).collect()
}

#[test]
fn commands_page_is_up_to_date() {
    // The tree is not built, so only the agent and the proxy have the global flags yet.
    let mesh = meshkit_cli::command();
    let find = |name: &str| mesh.find_subcommand(name).unwrap();
    let change_flags = flags_under(find("peers").find_subcommand("drain").unwrap(), Some("Change"));
    let mut page = INTRODUCTION.to_owned();
    for (heading, names) in COMMAND_GROUPS {
        page += &format!("\n## {heading}\n\n| command | purpose | arguments and flags |\n|---|---|---|\n");
        page.extend(names.iter().map(|name| command_rows(find(name), "mesh", &change_flags)));
    }
    page += &flag_table("## Flags of every command", &Vec::from_iter(mesh.get_arguments()));
    page += &flag_table("## Change flags", &change_flags);
    let mut headings = Vec::new();
    let own_flags = find("agent").get_arguments().filter(|flag| !flag.is_global_set());
    for heading in own_flags.map(Arg::get_help_heading) {
        if !headings.contains(&heading) {
            headings.push(heading);
            let title = heading.map_or("## Agent flags".to_owned(), |heading| format!("### {heading}"));
            page += &flag_table(&title, &flags_under(find("agent"), heading));
        }
    }
    page += &format!(
        "\n## Exit codes and environment\n\n{}\n",
        mesh.get_after_long_help().unwrap()
    );
    check(
        "../../../docs/reference/commands.md",
        &(page + "\n<!-- commands: end -->\n"),
    );
}

#[test]
fn every_command_is_in_exactly_one_group() {
    let mesh = meshkit_cli::command();
    let visible = mesh.get_subcommands().filter(|command| !command.is_hide_set());
    let mut commands: Vec<_> = visible.map(Command::get_name).collect();
    let mut grouped = COMMAND_GROUPS.map(|(_, names)| names).concat();
    commands.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, commands);
}
