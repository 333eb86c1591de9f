//! Adds and removes the chart's read-only nodes. Their pods start empty, and wait for the cluster to reach them.

use std::time::Duration;

use proto::v1::ListMembersResponse;

use super::settings::{ReadOnlyNode, ReadOnlySettings, Settings};
use crate::commands::mesh;
use crate::commands::printing::println;

/// The nodes to remove, and those to add.
type Changes<'a> = (Vec<u64>, Vec<&'a ReadOnlyNode>);

/// Makes the cluster's members match the settings. `nonce` makes the idempotency keys unique.
pub async fn reconcile(settings: &Settings, nonce: u64, timeout: Duration) -> Result<(), String> {
    let Some(wanted) = &settings.read_only else {
        return Ok(());
    };
    let cluster = format!("--in-cluster={}", settings.cluster);
    let listed = mesh::run(&["members", "list", &cluster, "--output=json"], timeout).await?;
    let members = proto::json::from_slice::<ListMembersResponse>(listed.as_bytes())
        .map_err(|error| format!("cannot read the output of `mesh members list`: {error}"))?;
    let change = async |verb: &str, id: u64, flags: &[&str]| {
        // If the command needs an approval, the key keeps its retries from asking again.
        let (id, key) = (id.to_string(), format!("--idempotency-key={nonce:x}-{verb}-{id}"));
        let command = [
            "members",
            verb,
            &id,
            &cluster,
            &key,
            "--reason=values of the Helm chart",
        ];
        mesh::run(&[&command, flags].concat(), timeout).await
    };
    let (surplus, missing) = plan(wanted, &members)?;
    for id in surplus {
        change("remove", id, &["--yes"]).await?;
        println!("removed the read-only node {id}");
    }
    for ReadOnlyNode { id, api, raft } in missing {
        change("add", *id, &["--read-only", "--api", api, "--raft", raft]).await?;
        println!("added the read-only node {id}");
    }
    Ok(())
}

/// Compares the wanted nodes with the members. Nodes that an operator has added elsewhere are left alone.
fn plan<'a>(wanted: &'a ReadOnlySettings, members: &ListMembersResponse) -> Result<Changes<'a>, String> {
    let ids = || members.items.iter().map(|member| member.id);
    if let Some(ReadOnlyNode { id, .. }) = wanted.nodes.iter().find(|node| members.removed.contains(&node.id)) {
        let highest = ids().chain(members.removed.iter().copied()).fold(*id, u64::max);
        return Err(format!(
            "cannot add the read-only node {id}: it was removed, and an id is never used again. Set `readOnly.firstId` \
             to {}",
            highest + 1
        ));
    }
    let own = members.items.iter();
    let own = own.filter(|member| member.read_only && member.raft.ends_with(&wanted.raft_suffix));
    let own: Vec<u64> = own.map(|member| member.id).collect();
    let is_surplus = |id: &u64| wanted.nodes.iter().all(|node| node.id != *id);
    let missing = wanted.nodes.iter().filter(|node| !own.contains(&node.id)).collect();
    Ok((own.into_iter().filter(is_surplus).collect(), missing))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proto::v1::Node;

    use super::*;

    /// Plans for a cluster with a voter, the chart's nodes 101 and 102, an operator's node 7, and the removed node 103.
    fn planned(wanted: &[u64]) -> Result<(Vec<u64>, Vec<u64>), String> {
        let member = |(id, raft): (u64, &str)| Node {
            id,
            raft: raft.to_owned(),
            read_only: id != 1,
            ..Node::default()
        };
        let members = [(1, "a.chart:1"), (7, "other:1"), (101, "b.chart:1"), (102, "c.chart:1")];
        let members = ListMembersResponse {
            items: members.map(member).into(),
            removed: vec![103],
            change: None,
        };
        let node = |id: &u64| ReadOnlyNode {
            id: *id,
            api: String::new(),
            raft: String::new(),
        };
        let wanted = ReadOnlySettings {
            raft_suffix: ".chart:1".to_owned(),
            nodes: wanted.iter().map(node).collect(),
        };
        let (surplus, missing) = plan(&wanted, &members)?;
        Ok((surplus, missing.iter().map(|node| node.id).collect()))
    }

    #[test]
    fn only_read_only_nodes_of_the_chart_are_removed() {
        assert_eq!(planned(&[101, 102]), Ok((vec![], vec![])));
        assert_eq!(planned(&[]), Ok((vec![101, 102], vec![])));
        assert_eq!(planned(&[104]), Ok((vec![101, 102], vec![104])));
    }

    #[test]
    fn removed_id_is_refused_with_the_next_free_one() {
        let refusal = planned(&[101, 102, 103]).unwrap_err();
        assert!(refusal.ends_with("Set `readOnly.firstId` to 104"), "{refusal}");
    }
}
