//! Names all flags that `mesh agent` or `mesh proxy` lacks in one error.
//!
//! clap knows only the flags that are always required. The others depend on the service's command or on its namespace.

use std::ffi::OsString;

use clap::{
    ArgMatches, Command, Error,
    error::{ContextKind, ContextValue, ErrorKind},
    parser::ValueSource,
};

/// Parses a command line with the command tree `mesh`. `tree` builds another, because parsing changes a tree.
pub fn parse(mut mesh: Command, tree: fn() -> Command, arguments: &[OsString]) -> Result<ArgMatches, Error> {
    match mesh.try_get_matches_from_mut(arguments) {
        Ok(matches) => explain(&mesh, &matches, &[]).map_or(Ok(matches), Err),
        Err(error) if error.kind() == ErrorKind::MissingRequiredArgument => {
            let partial = tree().ignore_errors(true).try_get_matches_from(arguments)?;
            let Some(ContextValue::Strings(required)) = error.get(ContextKind::InvalidArg) else {
                return Err(error);
            };
            Err(explain(&mesh, &partial, required).unwrap_or(error))
        }
        Err(error) => Err(suggest_separator(error, arguments)),
    }
}

/// Adds a tip to the refusal of a word that may be the start of the agent's command, without `--` before it.
fn suggest_separator(mut error: Error, arguments: &[OsString]) -> Error {
    let is_agent = arguments.iter().any(|word| word == "agent");
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidArg)
        && error.kind() == ErrorKind::UnknownArgument
        && is_agent
        && !word.starts_with('-')
    {
        let tip = format!("put `--` before the service's command, as in `-- {word} …`");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// Returns the error for a daemon that lacks flags. `required` are those that clap has missed, as `--service <NAME>`.
fn explain(mesh: &Command, matches: &ArgMatches, required: &[String]) -> Option<Error> {
    let (name, given) = matches.subcommand()?;
    let mut needed = match name {
        "agent" => needed_by_agent(given),
        "proxy" => Vec::new(),
        _ => return None,
    };
    needed.retain(|id| !has(given, id));
    if needed.is_empty() && required.is_empty() {
        return None;
    }

    // Only the mesh knows whether the namespace is exclusive, so a missing `--cache` alone is the agent's to report.
    // That holds for `--key` too, which the namespace may declare.
    if name == "agent" && has_one_service(given) && !has(given, "cache") {
        needed.push("cache");
    }
    if !has(given, "key") && (name == "proxy" || takes_requests(given)) {
        needed.push("key");
    }

    let mut message = format!("cannot start the {name}, because these are missing:\n");
    for argument in mesh.find_subcommand(name)?.get_arguments() {
        let usage = argument.to_string();
        if required.contains(&usage) || needed.contains(&argument.get_id().as_str()) {
            let usage = if argument.is_last_set() {
                format!("-- {usage}")
            } else {
                usage
            };
            message += &format!("  {usage:<20}  {}\n", argument.get_help()?);
        }
    }
    message += &format!("\nFor examples, try 'mesh {name} -h'.\n");
    Some(Error::raw(ErrorKind::MissingRequiredArgument, message))
}

/// Returns the ids of the flags that an agent needs because of its other arguments.
fn needed_by_agent(given: &ArgMatches) -> Vec<&'static str> {
    let mut words = given.get_many::<String>("command").into_iter().flatten();
    let has_port = words.any(|word| word.contains(agent::PORT_PLACEHOLDER));

    let mut needed = Vec::new();
    if has_one_service(given) && !has_port {
        needed.push("upstream");
    }
    // Agents that serve TLS must also use it between them.
    if takes_requests(given) && (has(given, "tls_cert") || has(given, "tls_ca")) {
        needed.extend(["tls_cert", "tls_key", "tls_ca"]);
    }
    needed
}

fn has_one_service(agent: &ArgMatches) -> bool {
    !has(agent, "per_shard") && !has(agent, "per_key")
}

fn takes_requests(agent: &ArgMatches) -> bool {
    !has(agent, "per_shard") || has(agent, "listen")
}

fn has(given: &ArgMatches, id: &str) -> bool {
    given.value_source(id) == Some(ValueSource::CommandLine)
}
