//! The cluster's members.

use proto::v1::ListMembersResponse;

use super::{DisplayOptions, status, table};

/// Lays out the members, the removed nodes, and any voter change in progress.
pub fn render(response: &ListMembersResponse, display: DisplayOptions) -> String {
    let rows = response.items.iter().map(|node| status::row(node, display));
    let mut out = table::rows(&status::header(display), rows, display);
    if !response.removed.is_empty() {
        let removed: Vec<String> = response.removed.iter().map(u64::to_string).collect();
        out.push_str(&format!("\nremoved permanently: {}\n", removed.join(", ")));
    }
    if let Some(change) = &response.change {
        let listed = |nodes: &[u64]| nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
        out.push_str(&format!(
            "\nvoter change in progress: from {} to {}. Quorum needs a majority of both sets until it completes\n",
            listed(&change.from),
            listed(&change.to)
        ));
    }
    out
}
