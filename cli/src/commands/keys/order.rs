//! The arguments, the delivery and the output that a restart and a stop share.

use std::time::Duration;

use agent_relay::control::{CallError, Caller, Done};
use api_client::{Answer, Client, shards::key_hash};
use proto::v1::KeyAgent;
use serde::Serialize;
use statemachine_rules::range::{format_hash, parse_hash};

use super::ServiceArgs;
use crate::{
    app::App,
    failure::Failure,
    mutation::{self, MutationArgs},
    output::{Format, json, sanitize},
};

/// The longest wait for the agent, which waits for a process to save and for the next to become healthy.
const WAIT_MAX: Duration = Duration::from_mins(10);

/// Arguments of `mesh keys restart` and `mesh keys stop`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    agents: ServiceArgs,
    /// The key as clients write it, or the 16 hex digits of its hash. A key from a host name is in lower case
    #[arg(value_name = "KEY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    text: String,
    /// Take KEY as the key itself, even if it looks like a hash
    #[arg(long)]
    literal: bool,
    #[command(flatten)]
    pub mutation: MutationArgs,
}

/// An order for one key, which still needs its permit.
pub struct Order<'a> {
    pub namespace: String,
    pub key_hash: String,
    /// Absent if the operator has named the hash.
    key: Option<&'a str>,
    args: &'a Args,
    caller: Caller,
    /// "restart"
    verb: &'static str,
    /// "restarted"
    participle: &'static str,
}

/// The output in JSON and YAML.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Outcome<'a> {
    namespace: &'a str,
    key_hash: &'a str,
    peer: &'a str,
    /// "restarted", "stopped", "asleep" or "dry_run".
    result: &'a str,
}

impl<'a> Order<'a> {
    /// Checks the arguments, so that a mistake in them leaves no order in the audit trail.
    pub async fn prepare(
        client: &Client,
        args: &'a Args,
        verb: &'static str,
        participle: &'static str,
    ) -> Result<Self, Failure> {
        let given_hash = parse_hash(&args.text).filter(|_| !args.literal);
        Ok(Self {
            caller: args.agents.caller()?,
            namespace: args.agents.namespace(client).await?,
            key_hash: format_hash(given_hash.unwrap_or_else(|| key_hash(args.text.as_bytes()))),
            key: given_hash.is_none().then_some(args.text.as_str()),
            args,
            verb,
            participle,
        })
    }

    /// Takes the mesh's permit to the key's owner, and prints the result.
    pub async fn deliver(&self, app: &mut App<'_>, permitted: &Answer<KeyAgent>) -> Result<(), Failure> {
        let (agent, name) = (&permitted.message, self.name());
        let peer = &agent.peer;
        if peer.is_empty() {
            let detail = format!("cannot {} {name}: it has no owner", self.verb);
            let hint = "`mesh shards list --not-served` shows the cause";
            return Err(Failure::new("unavailable", detail, hint));
        }

        if self.args.mutation.dry_run {
            let sentence = format!("{peer} would {} {name} (dry run, nothing was changed)", self.verb);
            self.show(app, peer, "dry_run", &sentence)?;
            if app.format().is_table() {
                mutation::finish_dry_run(app, &permitted.meta)?;
            }
            return Ok(());
        }

        let hint = format!("`mesh keys list {}` shows its state", self.namespace);
        app.set_interrupt_message("detached; the agent continues", hint.clone());
        match self.caller.order(agent, self.key.map(str::as_bytes), WAIT_MAX).await {
            Ok(Done::CarriedOut) => {
                let sentence = format!("{} {name} on {peer}", self.participle);
                self.show(app, peer, self.participle, &sentence)
            }
            Ok(Done::NoProcess) => self.show(app, peer, "asleep", &format!("{name} has no process on {peer}")),
            Err(error) => Err(self.explain(&error, peer, &hint)),
        }
    }

    fn name(&self) -> String {
        match self.key {
            Some(key) => format!("the key {key}"),
            None => format!("the key with the hash {}", self.key_hash),
        }
    }

    /// `see_state` is the hint for an order that the agent has received.
    fn explain(&self, error: &CallError, peer: &str, see_state: &str) -> Failure {
        let (code, hint) = match error {
            CallError::Unreachable(_) => ("unavailable", self.args.agents.connection_hint()),
            CallError::TimedOut(_) => ("deadline_exceeded", see_state),
            CallError::Unsupported => ("operation_failed", "run the agents of this release, with --per-key"),
            CallError::Failed(_) if self.key.is_none() => (
                "operation_failed",
                "`mesh keys list` shows the keys that a hash can find; if these 16 digits are the key itself, add --literal",
            ),
            CallError::Refused(_) | CallError::Failed(_) => ("operation_failed", see_state),
        };
        Failure::new(
            code,
            format!("cannot {} {} on {peer}: {error}", self.verb, self.name()),
            hint,
        )
    }

    fn show(&self, app: &mut App<'_>, peer: &str, result: &str, sentence: &str) -> Result<(), Failure> {
        let outcome = Outcome {
            namespace: &self.namespace,
            key_hash: &self.key_hash,
            peer,
            result,
        };
        let text = match app.format() {
            Format::Json => json::document(&outcome)?,
            Format::Jsonl => json::document_line(&outcome)?,
            Format::Yaml => json::document_yaml(&outcome)?,
            Format::Name => format!("key/{}\n", self.key_hash),
            Format::Table | Format::Wide => format!("{}\n", sanitize(sentence)),
        };
        Ok(app.print(&text)?)
    }
}
