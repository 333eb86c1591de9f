//! `mesh shards rebalance`, and the rebalancer in other commands.

mod flows;
mod output;
mod policy;
pub mod records;

use prost::Message;

use crate::{fake::Fake, golden::shown, mesh};

/// Runs `mesh shards rebalance LINE`, and returns the command with its output and exit code.
async fn transcript(node: &Fake, line: &str) -> String {
    let line = format!("shards rebalance {line}");
    format!("$ mesh {line}\n{}", shown(&mesh(node, &line).await))
}

/// Returns the requests that the node received for a method.
fn requests<M: Message + Default>(node: &Fake, method: &str) -> Vec<M> {
    let asked = node.asked().into_iter().filter(|asked| asked.method == method);
    asked.map(|asked| asked.message()).collect()
}
