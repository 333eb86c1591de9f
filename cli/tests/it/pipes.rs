//! Commands whose reader leaves while they have nothing to write.

use std::{process::Stdio, time::Duration};

use tokio::process::Command;

use crate::fake::{Fake, Reply};

#[tokio::test]
async fn idle_watch_ends_when_its_pipe_closes() {
    for (line, method) in [
        ("watch", "Watch"),
        ("audit tail", "WatchAudit"),
        ("peers list --watch", "WatchPeers"),
        ("shards watch", "WatchShards"),
        ("operations watch op1", "GetOperation"),
        ("replication watch", "GetReplication"),
        ("shards rebalance watch rb-1", "GetRebalancePlan"),
    ] {
        let node = Fake::default();
        node.says(method, [Reply::Silence]);
        let mut child = Command::new(env!("CARGO_BIN_EXE_mesh"))
            .env_clear()
            .env("MESH_ENDPOINTS", format!("http://{}", node.serve().await))
            .env("MESH_TIMEOUT", "10m")
            .args(line.split(' '))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let ended = async {
            while !node.asked().iter().any(|asked| asked.method == method) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            assert!(child.try_wait().unwrap().is_none(), "{line}: the pipe is still open");
            drop(child.stdout.take());
            child.wait_with_output().await.unwrap()
        };
        let output = tokio::time::timeout(Duration::from_secs(60), ended).await.expect(line);
        assert!(
            output.status.success() && output.stderr.is_empty(),
            "{line}: {output:?}"
        );
    }
}
