//! The input of `mesh apply` that makes several clusters and a witness one mesh, under lease fencing.

use crate::config::value::quote;

/// The priority of a cluster that was given none.
const DEFAULT_PRIORITY: u32 = 100;

/// New clusters take over in the order of `ids`. One that `is_described` keeps its priority and its owners.
pub fn text<'a>(witness: &str, ids: impl Iterator<Item = &'a String>, is_described: impl Fn(&str) -> bool) -> String {
    let clusters = (DEFAULT_PRIORITY..)
        .zip(ids)
        .map(|(priority, id)| match is_described(id) {
            true => format!("  {}: {{fencing: lease}}\n", quote(id)),
            false => format!(
                "  {}: {{fencing: lease, priority: {priority}, owners: [operators]}}\n",
                quote(id)
            ),
        });
    format!(
        "# Apply it with --keep-omitted, or all other settings return to their defaults.\n\
         settings:\n  replication.witness: {}\nclusters:\n{}",
        quote(witness),
        String::from_iter(clusters)
    )
}
