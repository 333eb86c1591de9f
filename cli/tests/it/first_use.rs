//! The things that a newcomer types: help, shorthands, incomplete commands and misspelt names.

use proto::v1::{
    Config, GetShardRequest, ListShardsRequest, LocateShardRequest, MergeShardsRequest, PauseShardRequest, Problem,
    Setting,
};
use tonic::Code;

use crate::{
    fake::{Fake, Reply},
    golden::{check, shown},
    mesh, mesh_with,
};

/// Runs a command, and returns its first request for `method`.
async fn request<M: prost::Message + Default>(line: &str, method: &str) -> M {
    let node = Fake::default();
    let ran = mesh(&node, line).await;
    let first = node.requests(method).into_iter().next();
    first.unwrap_or_else(|| panic!("{line}: {}", ran.err))
}

#[tokio::test]
async fn short_help_and_missing_flags_of_the_daemons_match_the_golden() {
    let mut transcript = String::new();
    for line in [
        "agent -h",
        "proxy -h",
        "agent",
        "agent --service carts -- ./carts {port}",
        "agent --service carts --listen :8080 --key path:2 --cache none -- ./carts",
        "agent --service carts --listen :8080 --cache hooks --tls-ca ca.pem -- ./carts {port}",
        "agent --per-shard",
        "agent --service carts --listen :8080 python3 carts.py",
        "proxy",
        "proxy -n carts --json",
    ] {
        transcript += &format!("$ mesh {line}\n{}", shown(&mesh_with(line, &[]).await));
    }
    check("daemons.txt", &transcript);
}

#[tokio::test]
async fn examples_in_the_help_lack_only_a_mesh() {
    for daemon in ["agent", "proxy"] {
        let help = mesh_with(&format!("{daemon} -h"), &[]).await.out.replace("\\\n", "");
        let examples = Vec::from_iter(help.lines().filter_map(|line| line.strip_prefix("  mesh ")));
        assert!(examples.len() >= 2, "{help}");

        for example in examples {
            // An agent supervises its whole process, so it cannot run inside the test's.
            let output = std::process::Command::new(env!("CARGO_BIN_EXE_mesh"))
                .env_clear()
                .args(example.split_whitespace().map(|word| word.trim_matches('\'')))
                .output()
                .unwrap();
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(error.contains("no endpoint is known"), "{example}: {error}");
        }
    }
}

#[tokio::test]
async fn help_is_a_command_at_every_depth() {
    for (typed, meant) in [
        ("help", "--help"),
        ("help peers drain", "peers drain --help"),
        ("peers help drain", "peers drain --help"),
        ("help services", "services --help"),
    ] {
        let ran = mesh_with(typed, &[]).await;
        assert_eq!((ran.exit, ran.out), (0, mesh_with(meant, &[]).await.out), "{typed}");
    }
}

#[tokio::test]
async fn noun_without_a_verb_shows_its_overview() {
    for (line, method) in [
        ("services", "ListServices"),
        ("-o wide peer --request-timeout 5s", "ListPeers"),
        ("peers -o wide list", "ListPeers"),
        ("config --json", "GetConfig"),
        ("upgrade", "GetUpgrade"),
        ("shards rebalance", "GetRebalancer"),
    ] {
        let node = Fake::default();
        let ran = mesh(&node, line).await;
        assert!(
            node.asked().iter().any(|asked| asked.method == method),
            "{line}: {}",
            ran.err
        );
    }

    for (line, exit, said) in [
        ("backup", 2, "Commands:"),
        ("peers -h", 0, "Without a command, it runs `list`."),
        ("peers lsit", 2, "unrecognized subcommand 'lsit'"),
    ] {
        let ran = mesh_with(line, &[]).await;
        assert!(
            ran.exit == exit && shown(&ran).contains(said),
            "{line}: {}",
            shown(&ran)
        );
    }
}

#[tokio::test]
async fn n_names_the_namespace_in_flags_and_arguments() {
    for line in ["shards list -n orders", "shards -n orders", "-n orders shards list"] {
        let list: ListShardsRequest = request(line, "ListShards").await;
        assert_eq!(list.namespace, "orders", "{line}");
    }
    for (line, key) in [
        ("shards locate -n orders k", "k"),
        ("shards locate k -o wide --namespace=orders", "k"),
        ("shards locate -norders -- -n", "-n"),
        ("shards locate orders -- -n", "-n"),
    ] {
        let locate: LocateShardRequest = request(line, "LocateShard").await;
        assert_eq!((&*locate.namespace, &*locate.key), ("orders", key), "{line}");
    }
    for line in [
        "shards get -n orders 3",
        "shards get orders/3 -n orders",
        "-n orders shards get 3",
    ] {
        let get: GetShardRequest = request(line, "GetShard").await;
        assert_eq!((&*get.namespace, get.shard), ("orders", 3), "{line}");
    }

    let pause: PauseShardRequest = request("shards pause --reason 7 3 -n orders", "PauseShard").await;
    assert_eq!((&*pause.namespace, pause.shard, &*pause.reason), ("orders", 3, "7"));
    let merge: MergeShardsRequest = request("shards merge -n orders 3 4", "MergeShards").await;
    assert_eq!(merge.namespace, "orders");
}

#[tokio::test]
async fn two_different_namespaces_are_refused() {
    for line in [
        "shards pause -n orders carts/3",
        "shards pause -n orders -n carts 3",
        "shards pause -yn orders carts/3",
        "shards pause -n orders carts --all",
        "shards locate -n orders carts k",
    ] {
        let node = Fake::default();
        let ran = mesh(&node, line).await;
        assert_eq!((ran.exit, node.asked().len()), (2, 0), "{line}: {}", ran.err);
    }
}

#[tokio::test]
async fn misspelt_setting_gets_a_suggestion() {
    let items = ["join.lease", "limits.peers", "presence.lease"].map(|name| Setting {
        name: name.into(),
        ..Setting::default()
    });
    let config = Config {
        items: items.into(),
        ..Config::default()
    };

    for (name, hint) in [
        ("limits.pears", "did you mean `limits.peers`?"),
        ("limit.peers", "did you mean `limits.peers`?"),
        ("lease", "did you mean `join.lease` or `presence.lease`?"),
        ("colour", "see `mesh config list`"),
    ] {
        let refusal = Problem {
            code: "invalid_argument".into(),
            detail: format!("there is no setting `{name}`"),
            ..Problem::default()
        };
        let node = Fake::default();
        node.says("GetConfig", [Reply::ok(&config)])
            .says("PatchConfig", [Reply::Problem(Code::InvalidArgument, refusal)]);

        for (line, exit) in [(format!("config get {name}"), 1), (format!("config set {name}=1"), 2)] {
            let ran = mesh(&node, &line).await;
            assert_eq!(ran.exit, exit, "{line}: {}", ran.err);
            assert!(ran.err.ends_with(&format!("hint: {hint}\n")), "{line}: {}", ran.err);
        }
    }
}
