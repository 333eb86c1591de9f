//! Flags for a namespace's request rules, taken by `create` and `policy`.
//!
//! `--key` is also the global flag that names the key of a client certificate. Here it has both meanings: a value that
//! begins like the place of a key is a rule, and any other is that file.

use std::path::{Path, PathBuf};

use clap::builder::TypedValueParser;
use proto::v1::RequestRules;
use statemachine_rules::requests::{NONE, PLACE_FORMS};

use crate::{failure::Failure, values};

const PLACES: [&str; 6] = ["host:", "path:", "header:", "query:", "cookie:", "json:"];

/// The namespace's request rules. The mesh checks their syntax.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Requests (each flag is repeatable, and gives the whole list; `none` is the empty list)")]
pub struct RequestArgs {
    /// The place of a request's key: host, host:PATTERN, host:N, path:N, path:/PATTERN, header:NAME, query:NAME, cookie:NAME or json:/POINTER; the first match wins. A file names the
    /// key of the client certificate, as in other commands
    // It replaces the global flag, and the parser needs both to have one type.
    #[arg(long, value_name = "PLACE|FILE", value_parser = place_or_file())]
    key: Vec<PathBuf>,
    /// Requests that a hot key's readers may serve: METHOD or METHOD:/PATH
    #[arg(long, value_name = "RULE", value_parser = values::trimmed())]
    reads: Vec<String>,
    /// Requests that a move may cut, such as long polls: METHOD, METHOD:/PATH or 'METHOD:/PATH HEADER=VALUE'
    #[arg(long, value_name = "RULE", value_parser = values::trimmed())]
    streams: Vec<String>,
}

impl RequestArgs {
    /// Returns the value of `--key` that names the key of the client certificate.
    pub fn client_key(&self) -> Option<PathBuf> {
        self.key.iter().rfind(|value| as_rule(value).is_none()).cloned()
    }

    fn places(&self) -> Vec<String> {
        let places = self.key.iter().filter_map(|value| as_rule(value));
        places.map(str::to_owned).collect()
    }

    /// Returns true if no rule is given.
    pub fn is_empty(&self) -> bool {
        self.places().is_empty() && self.reads.is_empty() && self.streams.is_empty()
    }

    /// Returns `rules` with the given lists replaced. Without flags it returns none, and the mesh keeps the rules.
    pub fn apply_to(&self, rules: RequestRules) -> Result<Option<RequestRules>, Failure> {
        if self.is_empty() {
            return Ok(None);
        }
        Ok(Some(RequestRules {
            keys: replace("--key", &self.places(), rules.keys)?,
            reads: replace("--reads", &self.reads, rules.reads)?,
            streams: replace("--streams", &self.streams, rules.streams)?,
        }))
    }
}

fn replace(flag: &str, given: &[String], present: Vec<String>) -> Result<Vec<String>, Failure> {
    match given {
        [] => Ok(present),
        [only] if only == NONE => Ok(Vec::new()),
        _ if given.iter().any(|rule| rule == NONE) => Err(Failure::usage(
            format!("cannot use `{flag} {NONE}` together with a rule"),
            "give the rules of the new list alone: they replace the present ones",
        )),
        _ => Ok(given.to_vec()),
    }
}

/// Returns a value of `--key` as text, unless it names a file.
fn as_rule(value: &Path) -> Option<&str> {
    let text = value.to_str()?.trim();
    let is_rule = text == NONE || text == "host" || PLACES.iter().any(|kind| text.starts_with(kind));
    is_rule.then_some(text)
}

/// Refuses a file that does not exist, because a misspelt place must not pass for one.
fn place_or_file() -> impl TypedValueParser<Value = PathBuf> {
    values::input_file().try_map(|value| {
        if as_rule(&value).is_some() || value.exists() {
            return Ok(value);
        }
        Err(format!("{PLACE_FORMS}, or name the key file of the client certificate"))
    })
}
