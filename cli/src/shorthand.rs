//! Shorter ways to type a command: a noun without its verb, and `-n` for the namespace.

use std::ffi::OsString;

use clap::{Arg, Command};

/// A noun whose first verb is one of these runs that verb if none is given. All of them only read.
const OVERVIEW_VERBS: [&str; 3] = ["list", "show", "status"];
/// The verbs whose `--key` names both request rules and the key of the client certificate.
const KEY_VERBS: [&str; 2] = ["create", "policy"];

/// Adds the shorthands to the command tree, and thereby to the help and the completions.
pub fn declare(mut command: Command) -> Command {
    if let Some(verb) = overview_verb(&command) {
        let note = format!("Without a command, it runs `{verb}`.");
        command = command
            .subcommand_required(false)
            .arg_required_else_help(false)
            .after_help(note);
    }
    if namespace_argument(&command).is_some() {
        let earlier = command.get_after_long_help().map(|text| format!("{text}\n\n"));
        let note = "The namespace can also be given as -n NAMESPACE.";
        command = command.after_long_help(earlier.unwrap_or_default() + note);
    }

    command
        .mut_args(|argument| match argument.get_long() {
            Some("namespace") => argument.short('n'),
            _ => argument,
        })
        .mut_subcommands(declare)
}

/// Writes out the shorthands that clap cannot express. Whatever is not clearly one stays, for clap to refuse.
pub fn expand(mesh: &Command, mut arguments: Vec<OsString>) -> Vec<OsString> {
    // Global flags and the namespace may stand before and between the command's words.
    let mut command = mesh;
    let mut after_command = 1;
    let mut at = 1;
    let mut early_namespace = Vec::new();
    let mut key_flags = Vec::new();
    while let Some(word) = arguments.get(at).and_then(|word| word.to_str()) {
        if let Some(inner) = command.find_subcommand(word) {
            command = inner;
            at += 1;
            after_command = at;
        } else if let Some(length) = flag_length(mesh, word) {
            if word == "--key" || word.starts_with("--key=") {
                key_flags.extend(at..at + length);
            }
            at += length;
        } else if command.has_subcommands() && is_namespace_flag(word) && at + 1 < arguments.len() {
            early_namespace.extend(arguments.drain(at..at + 2));
        } else {
            break;
        }
    }

    let next = arguments.get(at).map(|word| word.to_string_lossy());
    let lacks_verb = next.is_none_or(|word| word.starts_with('-') && word != "-h" && word != "--help");
    let mut words = arguments.split_off(after_command.min(arguments.len()));
    words.splice(..0, early_namespace);

    // These commands have a `--key` of their own, whose values clap would let replace an earlier one.
    if KEY_VERBS.contains(&command.get_name()) {
        for position in key_flags.into_iter().rev().filter(|position| *position < after_command) {
            words.insert(0, arguments.remove(position));
        }
    }

    if lacks_verb && let Some(verb) = overview_verb(command) {
        arguments.push(verb.into());
    }
    arguments.extend(move_namespace(mesh, command, &words).unwrap_or(words));
    arguments
}

fn is_namespace_flag(word: &str) -> bool {
    matches!(word, "-n" | "--namespace")
}

fn overview_verb(noun: &Command) -> Option<&str> {
    let first = noun.get_subcommands().next()?.get_name();
    OVERVIEW_VERBS.contains(&first).then_some(first)
}

/// Returns the name of the first argument, such as `NAMESPACE/NUMBER`, if the command takes its namespace there.
fn namespace_argument(command: &Command) -> Option<&str> {
    if command.get_arguments().any(|flag| flag.get_long() == Some("namespace")) {
        return None;
    }
    let name = command.get_positionals().next()?.get_value_names()?.first()?.as_str();
    name.starts_with("NAMESPACE").then_some(name)
}

/// Turns `-n orders KEY` into `orders KEY`, and `-n orders 3` into `orders/3`. `words` follow the command.
fn move_namespace(mesh: &Command, command: &Command, words: &[OsString]) -> Option<Vec<OsString>> {
    let takes_shards = namespace_argument(command)?.contains('/');

    let mut namespace = None;
    let mut kept = Vec::new();
    let mut positions = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let text = word.to_str()?;
        let attached = ["--namespace=", "-n=", "-n"]
            .iter()
            .find_map(|flag| text.strip_prefix(flag));
        if text == "--" {
            kept.push(word.clone());
            positions.extend((kept.len()..).take(words.len()));
            kept.extend(words.by_ref().cloned());
        } else if namespace.is_none() && is_namespace_flag(text) {
            namespace = Some(words.next()?.to_str()?);
        } else if namespace.is_none() && attached.is_some() {
            namespace = attached;
        } else if text.starts_with('-') {
            let length = flag_length(command, text).or_else(|| flag_length(mesh, text));
            kept.push(word.clone());
            kept.extend(words.by_ref().take(length.unwrap_or(1) - 1).cloned());
        } else {
            positions.push(kept.len());
            kept.push(word.clone());
        }
    }
    let namespace = namespace.filter(|name| !name.starts_with('-'))?;

    // Without a number, the namespace itself is the argument, as for `--all`.
    if !takes_shards || positions.is_empty() {
        kept.insert(0, namespace.into());
        return Some(kept);
    }
    let prefix = format!("{namespace}/");
    for position in positions {
        let shard = kept[position].to_str()?;
        // A shard of another namespace gets two prefixes, and so is refused.
        if !shard.starts_with(&prefix) {
            kept[position] = format!("{prefix}{shard}").into();
        }
    }
    Some(kept)
}

/// If `word` is a flag of `command`, returns the number of words that the flag and its value take.
fn flag_length(command: &Command, word: &str) -> Option<usize> {
    let value_length = |flag: &Arg| usize::from(flag.get_action().takes_values());
    let mut flags = command.get_arguments();

    if let Some(long) = word.strip_prefix("--") {
        let name = long.split('=').next()?;
        let flag = flags.find(|flag| flag.get_long() == Some(name))?;
        return Some(if name == long { 1 + value_length(flag) } else { 1 });
    }

    let mut letters = word.strip_prefix('-')?.chars();
    let short = letters.next()?;
    let flag = flags.find(|flag| flag.get_short() == Some(short))?;
    Some(if letters.next().is_none() {
        1 + value_length(flag)
    } else {
        1
    })
}
