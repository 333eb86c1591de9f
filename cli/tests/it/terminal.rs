//! Confirmation prompts, tested with the built binary on a pseudo-terminal.

use std::{
    collections::BTreeSet,
    io::{Read as _, Write as _},
    path::Path,
    process::{Command, Stdio},
};

use proto::v1::{
    Compaction, Config, DrainPeersRequest, FeatureLevel, ListMembersResponse, Operation, PatchConfigRequest, Peer,
    Revocation, RollbackConfigRequest, SimulateShardsResponse, Upgrade, operation::Item, upgrade::NodeLevel,
};

use crate::{
    approvals, clusters, drains,
    fake::{Fake, Reply},
    members, mesh, rebalance, shards,
};

/// The end of every prompt.
const PROMPT_END: &str = "[y/N] ";

/// Runs `mesh` at a terminal against `node`, and types `typed` at the prompt. Returns the exit code and the screen's
/// text.
pub(crate) async fn on_terminal(node: &Fake, line: &str, typed: &'static str) -> (i32, String) {
    let endpoint = format!("http://{}", node.serve().await);
    let line = format!("'{}' {line}", env!("CARGO_BIN_EXE_mesh"));
    let mut child = Command::new("script")
        .args(["--quiet", "--return", "--command", &line, "/dev/null"])
        .env("MESH_ENDPOINTS", &endpoint)
        .env("NO_COLOR", "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let session = move || {
        let (mut keyboard, mut screen) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        let (mut seen, mut piece, mut asked) = (Vec::new(), [0; 4096], false);
        loop {
            match screen.read(&mut piece) {
                Ok(0) | Err(_) => break,
                Ok(length) => seen.extend_from_slice(&piece[..length]),
            }
            if !asked && seen.windows(PROMPT_END.len()).any(|text| text == PROMPT_END.as_bytes()) {
                asked = true;
                keyboard.write_all(typed.as_bytes()).unwrap();
            }
        }
        let exit = child.wait().unwrap().code().unwrap();
        drop(keyboard);
        (exit, String::from_utf8_lossy(&seen).replace('\r', ""))
    };
    tokio::task::spawn_blocking(session).await.unwrap()
}

/// A command that prompts.
struct PromptingCommand {
    /// Its file under `src/commands`.
    file: &'static str,
    line: &'static str,
    /// Text that is on the screen at the prompt.
    question: &'static str,
    /// The method that it calls once confirmed.
    method: &'static str,
    /// The number of dry runs of that method before the prompt.
    looks: usize,
}

const COMMANDS: [PromptingCommand; 14] = [
    PromptingCommand {
        file: "approvals/approve.rs",
        line: "approvals approve ap-1",
        question: "alice requests peers.drain peer/peer-two, reason: new kernel, ticket: OPS-1\nit would change:\npeer/peer-two\n",
        method: "ApproveApproval",
        looks: 0,
    },
    PromptingCommand {
        file: "auth/lift.rs",
        line: "auth lift bob",
        question: "Accept the revoked tokens and certificates of bob again?",
        method: "LiftRevocation",
        looks: 0,
    },
    PromptingCommand {
        file: "auth/revoke.rs",
        line: "auth revoke bob",
        question: "Revoke the tokens, certificates and sessions of bob?",
        method: "RevokeCredentials",
        looks: 0,
    },
    PromptingCommand {
        file: "history/compact.rs",
        line: "history compact --to 10",
        question: "Delete all history and audit before revision 10? This cannot be undone.",
        method: "CompactHistory",
        looks: 1,
    },
    PromptingCommand {
        file: "members/remove.rs",
        line: "members remove 3",
        question: "Remove node 3 permanently? It shuts down, and its number cannot be reused.",
        method: "RemoveMember",
        looks: 0,
    },
    PromptingCommand {
        file: "namespaces/delete.rs",
        line: "namespaces delete orders",
        question: "Delete namespace orders? Its shard assignments are deleted, and its keys are no longer served.",
        method: "DeleteNamespace",
        looks: 0,
    },
    PromptingCommand {
        file: "namespaces/forget_store.rs",
        line: "namespaces forget-store orders",
        question: "Forget the store of namespace orders? With an empty store, its next agents serve every key without its data.",
        method: "ForgetStore",
        looks: 0,
    },
    PromptingCommand {
        file: "namespaces/reshape.rs",
        line: "namespaces reshape orders --strategy ring",
        question: "Reshape namespace orders? 3 of 4 shards would move (75.0 %).",
        method: "ReshapeNamespace",
        looks: 0,
    },
    PromptingCommand {
        file: "peers/deregister.rs",
        line: "peers deregister edge-1",
        question: "Deregister peer edge-1? Its record is removed.",
        method: "DeregisterPeer",
        looks: 0,
    },
    PromptingCommand {
        file: "peers/drain.rs",
        line: "peers drain edge-1",
        question: "Drain peer edge-1? Its shards move to other peers.",
        method: "DrainPeer",
        looks: 0,
    },
    PromptingCommand {
        file: "peers/drain_many.rs",
        line: "peers drain -l zone=a --at-once 2",
        question: "zone=a selects 2 peers:\n  edge-1 edge-2\\u{7}\n",
        method: "DrainPeers",
        looks: 1,
    },
    PromptingCommand {
        file: "shards/disable.rs",
        line: "shards disable orders/3",
        question: "Disable shard orders/3? It is not served until it is enabled.",
        method: "DisableShard",
        looks: 0,
    },
    PromptingCommand {
        file: "shards/rebalance/approve.rs",
        line: "shards rebalance approve rp-1",
        question: "in the policy of namespace orders\n\nApprove plan rp-1?",
        method: "ApproveRebalancePlan",
        looks: 0,
    },
    PromptingCommand {
        file: "upgrade/finalize.rs",
        line: "upgrade finalize",
        question: "Raise the feature level from 1 to 2? This cannot be undone: no older release can run",
        method: "FinalizeUpgrade",
        looks: 0,
    },
];

/// Returns a node that accepts every request.
fn node() -> Fake {
    let peer = Peer {
        id: "edge-1".into(),
        operation: "op-7".into(),
        ..Peer::default()
    };
    let item = |peer: &str| Item {
        peer: peer.into(),
        ..Item::default()
    };
    let operation = Operation {
        id: "op-7".into(),
        items: vec![item("edge-1"), item("edge-2\u{7}")],
        at_once: 2,
        ..Operation::default()
    };
    let nodes = vec![NodeLevel {
        node: 1,
        version: "0.2.0".into(),
        feature_level: 2,
    }];
    let upgrade = Upgrade {
        feature_level: 1,
        possible: 2,
        nodes,
        blockers: vec![],
    };
    let node = Fake::default();
    node.says("GetApproval", [Reply::at(&approvals::pending(), 43)])
        .says("ApproveApproval", [Reply::at(&approvals::approved(), 50)])
        .says("LiftRevocation", [Reply::at(&Revocation::default(), 44)])
        .says("RevokeCredentials", [Reply::at(&Revocation::default(), 44)])
        .says("CompactHistory", [Reply::at(&Compaction::default(), 44)])
        .says("ListMembers", [Reply::ok(&members::members())])
        .says("RemoveMember", [Reply::ok(&ListMembersResponse::default())])
        .says("DeleteNamespace", [Reply::at(&shards::namespace(), 44)])
        .says("ForgetStore", [Reply::at(&shards::namespace(), 44)])
        .says("ReshapeNamespace", [Reply::at(&shards::namespace(), 44)])
        .says(
            "SimulateShards",
            [Reply::ok(&SimulateShardsResponse {
                shards: 4,
                moved: 3,
                moved_permille: 750,
                ..SimulateShardsResponse::default()
            })],
        )
        .says("DisableShard", [Reply::at(&shards::shards()[3], 44)])
        .says("DeregisterPeer", [Reply::at(&peer, 44)])
        .says("DrainPeer", [Reply::at(&peer, 44)])
        .says(
            "DrainPeers",
            [
                drains::previewed(&operation, &proto::v1::Preview::default()),
                Reply::at(&operation, 44),
            ],
        )
        .says("GetRebalancePlan", [Reply::ok(&rebalance::records::pending())])
        .says("ApproveRebalancePlan", [Reply::ok(&rebalance::records::executing(0))])
        .says("GetUpgrade", [Reply::ok(&upgrade)])
        .says("FinalizeUpgrade", [Reply::at(&FeatureLevel::default(), 44)]);
    node
}

/// Returns the number of calls of `method`, including dry runs.
fn times(node: &Fake, method: &str) -> usize {
    node.asked().iter().filter(|asked| asked.method == method).count()
}

/// Only `y` or `yes` confirms. `n`, an empty line, end of input and Ctrl-C do not.
#[tokio::test]
async fn prompting_commands_act_only_after_confirmation() {
    for command in &COMMANDS {
        for (typed, exit, said) in [
            ("y\n", 0, ""),
            ("YES\n", 0, ""),
            (
                "n\n",
                1,
                "error: not confirmed; nothing was changed\n  code: declined\n",
            ),
            ("\n", 1, "error: not confirmed; nothing was changed\n  code: declined\n"),
            (
                "yy\n",
                1,
                "error: not confirmed; nothing was changed\n  code: declined\n",
            ),
            (
                "\u{4}",
                1,
                "[y/N] \nerror: not confirmed; nothing was changed\n  code: declined\n",
            ),
            ("\u{3}", 130, "[y/N] \nerror: interrupted\n  code: interrupted\n"),
        ] {
            let node = node();
            let (ended, seen) = on_terminal(&node, command.line, typed).await;
            // The kernel sends SIGINT before it echoes `^C`, so the echo may follow the program's output.
            let seen = seen.replace("^C", "");
            let of = format!("{} and {typed:?}: {seen}", command.line);
            assert_eq!(ended, exit, "{of}");
            assert!(seen.contains(command.question) && seen.contains(said), "{of}");
            let expected = command.looks + usize::from(exit == 0);
            assert_eq!(times(&node, command.method), expected, "{of}");
            for asked in node
                .asked()
                .iter()
                .filter(|asked| asked.method == "DrainPeers")
                .take(command.looks)
            {
                assert!(asked.message::<DrainPeersRequest>().dry_run);
            }
        }
    }
}

#[tokio::test]
async fn no_question_is_asked_about_a_record_that_does_not_exist() {
    for (line, lookup) in [
        ("peers drain edge-9", "GetPeer"),
        ("peers deregister edge-9", "GetPeer"),
        ("namespaces delete carts", "GetNamespace"),
        ("namespaces forget-store carts", "GetNamespace"),
        ("shards disable carts/3", "GetShard"),
    ] {
        let problem = proto::v1::Problem {
            code: "not_found".into(),
            detail: "it does not exist".into(),
            ..Default::default()
        };
        let node = node();
        node.says(lookup, [Reply::Problem(tonic::Code::NotFound, problem)]);

        let (exit, seen) = on_terminal(&node, line, "y\n").await;
        assert_eq!((exit, node.asked().len()), (1, 1), "{line}: {seen}");
        assert!(seen.starts_with("error: it does not exist"), "{line}: {seen}");
    }
}

/// Changing settings prompts only if it deletes history.
#[tokio::test]
async fn change_of_settings_asks_at_a_terminal_if_it_deletes_history() {
    let deletes = Config {
        history_loss: Some(clusters::loss()),
        ..Config::default()
    };
    for (answer, typed, exit, changes) in [
        (&Config::default(), "", 0, 1),
        (&deletes, "y\n", 0, 1),
        (&deletes, "n\n", 1, 0),
    ] {
        for (line, method) in [
            ("config set retention.history=1h", "PatchConfig"),
            ("config rollback 3", "RollbackConfig"),
        ] {
            let node = Fake::default();
            node.says(method, [Reply::at(answer, 44)])
                .says("GetConfig", [Reply::at(answer, 43)]);
            let (ended, seen) = on_terminal(&node, line, typed).await;
            assert_eq!(ended, exit, "{line}: {seen}");
            let asked =
                seen.contains("This permanently deletes 30 revisions of history and audit (1 to 30, made from ");
            assert_eq!(asked, !typed.is_empty(), "{line}: {seen}");
            let mut requests = node.asked();
            requests.retain(|asked| asked.method == method);
            let dry = |index: usize| match method {
                "PatchConfig" => requests[index].message::<PatchConfigRequest>().dry_run,
                _ => requests[index].message::<RollbackConfigRequest>().dry_run,
            };
            assert_eq!((requests.len(), dry(0)), (1 + changes, true), "{line}");
            assert!(changes == 0 || !dry(1), "{line}");
        }
    }
}

/// Without a terminal there is no prompt, and only `--yes` confirms.
#[tokio::test]
async fn without_a_terminal_consent_is_a_flag() {
    for command in &COMMANDS {
        let asked = node();
        let ran = mesh(&asked, command.line).await;
        assert_eq!((ran.exit, ran.out.as_str()), (6, ""), "{}: {}", command.line, ran.err);
        assert!(
            ran.err.contains("code: confirmation_required") && ran.err.contains("add --yes to confirm"),
            "{}: {}",
            command.line,
            ran.err
        );
        assert_eq!(times(&asked, command.method), 0, "{}", command.line);
        let told = node();
        if command.looks > 0 {
            // With `--yes`, no dry run is sent first.
            told.says("DrainPeers", [Reply::at(&Operation::default(), 44)]);
        }
        let ran = mesh(&told, &format!("{} --yes", command.line)).await;
        assert_eq!(ran.exit, 0, "{}: {}", command.line, ran.err);
        assert!(!ran.err.contains(PROMPT_END.trim()), "{}", ran.err);
        assert_eq!(times(&told, command.method), 1, "{}", command.line);
    }
}

/// Collects the source files that prompt.
fn asking(folder: &Path, found: &mut BTreeSet<String>, root: &Path) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            asking(&path, found, root);
        } else if std::fs::read_to_string(&path).unwrap().contains("prompt::confirm(") {
            found.insert(path.strip_prefix(root).unwrap().display().to_string());
        }
    }
}

/// The table lists every command that prompts, and each one's help says so.
#[test]
fn table_lists_every_prompting_command() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/commands");
    let mut found = BTreeSet::new();
    asking(&root, &mut found, &root);
    // `apply` asks the questions of other commands; `tests/e2e/cli/apply.rs` tests that it needs consent.
    let known = COMMANDS.iter().map(|command| command.file).chain(["apply.rs"]);
    assert_eq!(found, known.map(str::to_owned).collect());

    // `plan` and `rollback` store a plan before they ask; `rebalance::flows` tests their prompt.
    // `databases` calls no node; `agent/tests/test_store_commands.py` tests that its commands need consent.
    let lines = COMMANDS.iter().map(|command| command.line).chain([
        "apply",
        "databases delete",
        "databases release",
        "databases restore",
        "shards rebalance plan",
        "shards rebalance rollback",
    ]);
    let verb = |line: &str| {
        let words = if line.starts_with("shards rebalance") { 3 } else { 2 };
        line.split(' ').take(words).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(marked_as_asking(&meshkit_cli::command()), lines.map(verb).collect());
}

/// Returns the subcommands, at any depth, whose help has "(asks)".
fn marked_as_asking(command: &clap::Command) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for inner in command.get_subcommands() {
        let name = inner.get_name();
        if inner
            .get_about()
            .is_some_and(|about| about.to_string().contains("(asks)"))
        {
            found.insert(name.to_owned());
        }
        found.extend(marked_as_asking(inner).iter().map(|verb| format!("{name} {verb}")));
    }
    found
}
