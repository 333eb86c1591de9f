//! Groups the commands in `mesh --help` by task. clap has headings only for flags.

pub mod daemons;

use clap::Command;

/// Each heading, with the names of its commands.
pub const COMMAND_GROUPS: [(&str, &[&str]); 7] = [
    ("Run a service", &["agent", "proxy", "keys", "databases", "sentinel"]),
    (
        "Inspect and troubleshoot",
        &[
            "status", "services", "why", "manual", "watch", "alarms", "debug", "support",
        ],
    ),
    (
        "Manage peers and shards",
        &["namespaces", "shards", "peers", "presence", "operations"],
    ),
    ("Configure the mesh", &["config", "export", "diff", "apply"]),
    (
        "Maintain nodes and regions",
        &[
            "members",
            "leader",
            "clusters",
            "replication",
            "backup",
            "history",
            "upgrade",
        ],
    ),
    ("Control access", &["login", "logout", "auth", "approvals", "audit"]),
    ("Set up this program", &["context", "completions", "version"]),
];

/// The width of the lists. It is fixed, because clap does not wrap the text of a template.
const COLUMNS: usize = 80;

/// Replaces the list of commands in the help with one list for each group.
pub fn group_commands(mesh: Command) -> Command {
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (heading, names) in COMMAND_GROUPS {
        let mut group = Command::new("group")
            .subcommands(names.iter().filter_map(|name| list_entry(&mesh, name)))
            .subcommand_help_heading(heading)
            .disable_help_flag(true)
            .disable_help_subcommand(true)
            .term_width(COLUMNS)
            .help_template("{all-args}");
        template += &format!("{}\n", group.render_help().ansi());
    }
    let style = *mesh.get_styles().get_header();
    mesh.help_template(format!("{template}{style}Options:{style:#}\n{{options}}{{after-help}}"))
}

/// Returns a command's name and summary without its flags and verbs, which would be copied at every start.
fn list_entry(mesh: &Command, name: &'static str) -> Option<Command> {
    let command = mesh.find_subcommand(name)?;
    let mut about = command.get_about()?.to_string();
    about.extend(command.get_visible_aliases().map(|alias| format!(" [alias: {alias}]")));
    Some(Command::new(name).about(about))
}
