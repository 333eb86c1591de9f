//! The help of `mesh agent` and `mesh proxy`: `-h` has the common flags and examples, and `--help` has everything.

use clap::{Arg, Command};

const AGENT_COMMON_FLAGS: &[&str] = &[
    "service",
    "per-key",
    "store",
    "listen",
    "key",
    "idle",
    "max-keys",
    "admin",
    "advertise",
    "per-shard",
    "cache",
    "upstream",
    "drain",
    "health",
    "context",
];
const PROXY_COMMON_FLAGS: &[&str] = &["namespace", "listen", "admin", "key", "hold", "context"];

const AGENT_EXAMPLES: &str = include_str!("agent_examples.txt");
const PROXY_EXAMPLES: &str = include_str!("proxy_examples.txt");
/// At most 80 columns wide, because clap wraps longer lines.
const TIME_LIMITS: &str = include_str!("time_limits.txt");

/// Shortens `-h` of both commands, and adds their examples.
pub fn describe(mesh: Command) -> Command {
    let global_flags = Vec::from_iter(mesh.get_arguments().cloned());

    mesh.mut_subcommands(|command| match command.get_name() {
        "agent" => keep_in_short_help(command, AGENT_COMMON_FLAGS, &global_flags)
            .after_help(format!(
                "{AGENT_EXAMPLES}\n`mesh agent --help` has every flag, and a diagram of the time limits."
            ))
            .after_long_help(format!("{AGENT_EXAMPLES}\n{TIME_LIMITS}")),
        "proxy" => keep_in_short_help(command, PROXY_COMMON_FLAGS, &global_flags)
            .after_help(format!("{PROXY_EXAMPLES}\n`mesh proxy --help` has every flag."))
            .after_long_help(PROXY_EXAMPLES),
        _ => command,
    })
}

fn keep_in_short_help(mut command: Command, common_flags: &[&str], global_flags: &[Arg]) -> Command {
    // clap would add the global flags later, and then they could not be hidden for this command alone.
    for flag in global_flags {
        if command.get_arguments().all(|own| own.get_id() != flag.get_id()) {
            command = command.arg(flag);
        }
    }

    command.mut_args(|argument| {
        let is_rare = argument.get_long().is_some_and(|long| !common_flags.contains(&long));
        argument.hide_short_help(is_rare)
    })
}
