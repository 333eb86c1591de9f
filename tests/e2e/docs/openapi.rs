//! Checks the published OpenAPI document against a running node. A validator must accept the document.
//! Schemathesis generates requests from it, and must find no server error and no undocumented response.

use std::{fs, path::Path, time::Duration};

use harness::{
    Mesh,
    api::{
        clients::caller,
        nodes::{admin, agreed},
        records::register,
        wire::Wire,
    },
    presets::stable_leader,
    root,
    third_party::{client_command, client_within, clients},
};
use serde_json::json;

/// Random requests per operation, in addition to those that cover each schema keyword. `MESHKIT_CONTRACT_EXAMPLES`
/// overrides it, as `scripts/soak.sh` does.
const EXAMPLES: u32 = 10;
/// Time limit per example, with a margin for a busy machine. Ten examples take about 80 s on an idle one.
const PER_EXAMPLE: Duration = Duration::from_secs(60);
/// The seed makes a run repeatable. `MESHKIT_CONTRACT_SEED` overrides it.
const SEED: &str = "20261121";
/// The tool would wait forever for a stream to end. The watch and backup tests cover these paths.
const STREAMS: &str = "watch|backup";
/// Operations that would disrupt the mesh under test. The member tests cover them.
const UNSETTLING: [&str; 2] = ["TransferLeadership", "RemoveMember"];
/// This check expects every schema-valid request to be accepted. The contract has rules that no schema can state, and
/// each verb's tests cover those.
const LEFT_OUT: &str = "positive_data_acceptance";

#[test]
#[cfg_attr(missing = "contract", ignore = "needs contract")]
fn a_node_keeps_to_the_published_contract() {
    let clients = clients("contract");
    let mesh = Mesh::start(stable_leader()).unwrap();
    register(&mesh, "contract");
    let namespace = json!({ "id": "contract", "shards": 4 });
    admin(&mesh).call("CreateNamespace", namespace).ok();
    let document = mesh.scratch().join("openapi.json");
    fs::write(
        &document,
        caller(&mesh, 1, Wire::H2, "read").get("/openapi.json").ok().text,
    )
    .unwrap();

    let python = clients.join("bin/python");
    let mut validator = client_command(&mesh, &clients, &python);
    validator.args(["-m", "openapi_spec_validator"]).arg(&document);
    ends_well(validator, "the OpenAPI validator");

    let examples = std::env::var("MESHKIT_CONTRACT_EXAMPLES").map_or(EXAMPLES, |number| number.parse().unwrap());
    let mut schemathesis = client_within(&mesh, &clients, Path::new("st"), PER_EXAMPLE * examples);
    schemathesis
        .arg("--config-file")
        .arg(root().join("scripts/clients/contract.toml"));
    schemathesis.arg("run").arg(&document);
    schemathesis
        .env("PYTHONPATH", root().join("scripts/clients"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("PYTHONHASHSEED", "0")
        .env("SCHEMATHESIS_HOOKS", "contract_hooks");
    schemathesis
        .args(["--url", &mesh.node(1).unwrap().api, "--no-color", "--tls-verify"])
        .arg(&mesh.info().ca);
    schemathesis.args([
        "-H",
        &format!("Authorization: Bearer {}", mesh.info().tokens.by_name()["admin"]),
    ]);
    // Node 1 may be a follower.
    schemathesis.args(["-H", "Mesh-Route: forward", "--phases", "examples,coverage,fuzzing"]);
    // A local read may be behind a requested revision, and would correctly return 503 `future`.
    schemathesis.args(["-H", "Mesh-Consistency: linearizable"]);
    // A generated timeout could be too short to meet, which gives 504.
    schemathesis.args(["-H", "Mesh-Timeout: 60s"]);
    let seed = std::env::var("MESHKIT_CONTRACT_SEED").unwrap_or_else(|_| SEED.to_owned());
    schemathesis.args(["--seed", &seed]);
    schemathesis.args(["--max-examples", &examples.to_string(), "--exclude-path-regex", STREAMS]);
    schemathesis.args(["--exclude-checks", LEFT_OUT]);
    for operation in UNSETTLING {
        schemathesis.args(["--exclude-operation-id", operation]);
    }
    let told = ends_well(schemathesis, "schemathesis");
    let said = told.lines().find_map(|line| line.trim().split_once(" generated, "));
    let made: u32 = said.and_then(|(made, _)| made.parse().ok()).unwrap_or_default();
    assert!(made > 1_000, "it made up {made} requests only:\n{told}");
    // The nodes must still have the same state.
    agreed(&mesh);
    mesh.stop().unwrap();
}

fn ends_well(mut command: std::process::Command, what: &str) -> String {
    let done = command.output().unwrap();
    let told = String::from_utf8_lossy(&done.stdout).into_owned();
    let errors = String::from_utf8_lossy(&done.stderr);
    // `timeout` exits with 124 if it had to stop the command.
    assert_ne!(
        done.status.code(),
        Some(124),
        "{what} did not end in time; so far:\n{told}\n{errors}"
    );
    let status = done.status;
    assert!(status.success(), "{what} found something ({status}):\n{told}\n{errors}");
    told
}
