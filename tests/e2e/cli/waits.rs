//! `--wait` for changes that need an approval.

use harness::{Mesh, Output, SOON, api::records::register, presets::mesh_of_one, wait_for};

/// Runs a command with `--wait`, while a second administrator approves or rejects its request.
fn decided(mesh: &Mesh, line: &str, decision: &str) -> Output {
    std::thread::scope(|scope| {
        let command = scope.spawn(|| {
            mesh.mesh(
                line.split(' ')
                    .chain(["--wait", "--timeout=90s", "--yes", "--reason=test"]),
            )
        });
        let pending = || {
            let list = mesh.mesh(["approvals", "list", "--json"]).json().ok()?;
            let found = list["items"]
                .as_array()?
                .iter()
                .find(|one| one["status"] == "PENDING_APPROVAL")?;
            Some(found["id"].as_str()?.to_owned())
        };
        let id = wait_for(SOON, line, pending).unwrap();
        assert!(!command.is_finished(), "{line}");
        mesh.mesh_as("admin2", ["approvals", decision, &id, "--yes", "--reason=test"])
            .ok()
            .unwrap();
        command.join().unwrap()
    })
}

#[test]
fn wait_succeeds_only_once_the_approved_change_is_done() {
    let mesh = mesh_of_one();
    let run = |line: &str| mesh.mesh(line.split(' '));
    for peer in ["a", "b", "c", "d"] {
        register(&mesh, peer);
        run(&format!("peers label {peer} name={peer}")).ok().unwrap();
    }
    for action in [
        "peers.drain",
        "peers.drain_many",
        "shards.move",
        "namespaces.create",
        "namespaces.reshape",
    ] {
        run(&format!("config set approvals.{action}=admin")).ok().unwrap();
    }
    for (line, result) in [
        ("namespaces create orders --shards 1 -l name=a", "active"),
        ("namespaces reshape orders --selector=name!=d --max-moved 0%", "active"),
        ("shards move orders/0 --to b", "owned by b"),
        ("peers drain b", "drained"),
        ("peers drain -l name=d", "succeeded"),
    ] {
        let output = decided(&mesh, line, "approve").ok().unwrap();
        assert!(output.stdout.contains(result), "{output:?}");
    }
    assert!(
        decided(&mesh, "peers drain c", "reject")
            .expect_code(1)
            .unwrap()
            .stderr
            .contains("rejected")
    );
    let late = run("peers drain c --yes --reason=test --wait --timeout 1s")
        .expect_code(7)
        .unwrap();
    assert!(late.stderr.contains("waits for approval"), "{late:?}");
}
