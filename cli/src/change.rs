//! Flags for changes to the cluster itself. Unlike a record it has no version, so there are no preconditions.

use api_client::{Answer, CallOptions};
use clap::Args;

/// Flags of every membership or leadership change.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Change")]
pub struct ChangeArgs {
    /// Run all checks, but change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Reason, recorded in the cluster's audit chain
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true, value_parser = crate::values::words)]
    pub reason: String,
    /// Change ticket, recorded in the cluster's audit chain
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true, value_parser = crate::values::words)]
    pub ticket: String,
    /// Makes this command safe to repeat [default: none; a change that is already in effect does nothing]
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true, value_parser = key)]
    pub idempotency_key: String,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    pub yes: bool,
}

impl ChangeArgs {
    /// Returns the call options for the change.
    pub fn options(&self) -> CallOptions {
        CallOptions {
            dry_run: self.dry_run,
            idempotency_key: self.idempotency_key.clone(),
            ..CallOptions::default()
        }
    }

    /// Describes the result: `done`, or `would` for a dry run. Notes if the response was replayed.
    pub fn describe_result<T>(&self, response: &Answer<T>, done: &str, would: &str) -> String {
        match (self.dry_run, response.meta.replayed) {
            (true, _) => format!("{would} (dry run, nothing was changed)"),
            (false, true) => format!("{done} (already applied by an earlier attempt with this key)"),
            (false, false) => done.to_owned(),
        }
    }
}

/// Parses an idempotency key, which must be valid in a header.
fn key(text: &str) -> Result<String, String> {
    match text.len() <= 64 && text.bytes().all(|byte| byte.is_ascii_graphic()) {
        true => Ok(text.to_owned()),
        false => Err("write up to 64 printable ASCII characters without spaces".to_owned()),
    }
}
