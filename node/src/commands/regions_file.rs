//! The input of `mesh apply` that makes several clusters and a witness one mesh, under lease fencing.

use crate::config::value::quote;

/// New clusters take over in the order of `ids`. One that `is_described` keeps its priority and its owners.
///
/// Without a new witness, it also keeps its fencing, and the new clusters come after those that came with a witness.
pub fn text<'a>(
    witness: Option<&str>,
    ids: impl Iterator<Item = &'a String>,
    is_described: impl Fn(&str) -> bool,
) -> String {
    let priorities = if witness.is_some() { 100.. } else { 200.. };
    let clusters = priorities.zip(ids).filter_map(|(priority, id)| match is_described(id) {
        true => witness.map(|_| format!("  {}: {{fencing: lease}}\n", quote(id))),
        false => Some(format!(
            "  {}: {{fencing: lease, priority: {priority}, owners: [operators]}}\n",
            quote(id)
        )),
    });
    let settings = witness.map(|address| format!("settings:\n  replication.witness: {}\n", quote(address)));
    format!(
        "# Apply it with --keep-omitted, or all that it omits returns to its default.\n\
         # The cluster with the lowest priority takes over first.\n{}clusters:\n{}",
        settings.unwrap_or_default(),
        String::from_iter(clusters)
    )
}
