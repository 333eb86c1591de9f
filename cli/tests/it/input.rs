//! Files, paths, addresses and durations as people save and type them.

use std::{any::TypeId, path::PathBuf, time::Duration};

use proto::v1::{ApplyClusterRequest, Cluster, Config, ListClustersResponse, PatchConfigRequest, cluster::Fencing};

use crate::{
    Ran,
    fake::{Fake, Reply},
    golden::check,
    mesh,
};

async fn apply(file: &[u8], id: &str) -> (Ran, Option<ApplyClusterRequest>) {
    let (node, saved) = (Fake::default(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&saved, file).unwrap();
    node.says("ApplyCluster", [Reply::at(&Cluster::default(), 9)]);
    let path = saved.path().to_str().unwrap();
    let mut ran = mesh(&node, &format!("clusters apply {id} -f {path} --idempotency-key k")).await;
    ran.err = ran.err.replace(path, "FILE");
    (ran, node.requests("ApplyCluster").pop())
}

#[tokio::test]
async fn descriptor_is_the_same_in_every_format_and_encoding() {
    let clean = r#"{"id": "eu", "region": "no", "priority": 7, "fencing": "LEASE", "owners": ["Zoë"]}"#;
    let expected = apply(clean.as_bytes(), "").await.1.unwrap();
    assert_eq!(
        (expected.priority, expected.fencing(), expected.owners[0].as_str()),
        (Some(7), Fencing::Lease, "Zoë")
    );
    for text in [
        "{\"id\": \"EU\", \"region\": \"no\",\n\"priority\": \"7\", \"fencing\": \"lease\", \"owners\": [\"Zoë\"]}\n",
        "# a: b\nid = 'EU'\nregion = 'no'\npriority = '7'\nfencing = 'Lease'\nowners = ['Zoë']\n",
        "# a = b\n---\nid: EU\nregion: no\npriority: '7'\nfencing: lease\nowners:\n- Zoë\nannotations:\n",
    ] {
        let windows = format!("\u{feff}\n{text}\n\n").replace('\n', " \r\n");
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [text.as_bytes(), windows.as_bytes(), &utf16] {
            let (ran, request) = apply(file, "").await;
            assert_eq!(request.as_ref(), Some(&expected), "{text}: {}", ran.err);
        }
    }
}

#[tokio::test]
async fn json_and_yaml_output_can_be_applied_again() {
    let lookalikes = [
        "1e5", "007", "0x1f", "1_000", "true", "no", "null", "~", "", ".inf", "a: b", " é ", "a\nb", "<<",
    ];
    let cluster = Cluster {
        id: "eu".into(),
        etag: "12e3".into(),
        annotations: lookalikes.map(|text| (text.to_owned(), text.to_owned())).into(),
        ..Cluster::default()
    };
    let list = ListClustersResponse {
        items: vec![Cluster::default(), cluster.clone()],
        ..Default::default()
    };
    for (line, id) in [
        ("get eu -o json", ""),
        ("get eu -o yaml", ""),
        ("list -o json", "eu"),
        ("list -o yaml", "eu"),
    ] {
        let node = Fake::default();
        node.says("GetCluster", [Reply::ok(&cluster)])
            .says("ListClusters", [Reply::ok(&list)]);
        let written = mesh(&node, &format!("clusters {line}")).await.out;
        let (ran, request) = apply(written.as_bytes(), id).await;
        let request = request.unwrap_or_else(|| panic!("{written}{}", ran.err));
        assert_eq!(
            (&request.annotations, &request.if_match, request.priority),
            (&cluster.annotations, &cluster.etag, Some(0)),
            "{line}"
        );
    }
}

#[tokio::test]
async fn invalid_descriptor_is_refused_with_the_cause_on_one_line() {
    let files: [&[u8]; 11] = [
        b"{\"id\": \"eu\",\n\"id\": \"us\"}",
        b"id = 'eu'\nid = 'us'\n",
        b"id: eu\nid: us\n",
        b"{\"id\": \"eu\",\n}",
        b"id = 'eu'\nregion = west\n",
        b"id: eu\nowners: [sre\n",
        b"id: eu\n---\nid: us\n",
        b"items: [{id: eu}, {id: us}]\n",
        b"id: eu\nowners: [Zo\xeb]\n",
        b"id: eu\nannotations: {tier: 1.10}\n",
        b"id: eu\nreplicationEndpoints: ['fd00::1']\n",
    ];
    let mut errors = String::new();
    for file in files {
        let (ran, request) = apply(file, "").await;
        assert!(
            ran.exit == 2 && request.is_none() && !ran.err.contains("\\n"),
            "{}",
            ran.err
        );
        errors.extend(ran.err.split_inclusive('\n').next());
    }
    check("descriptor-errors.txt", &errors);
}

async fn set_config(file: &[u8], line: &str) -> (Ran, Option<PatchConfigRequest>) {
    let (node, saved) = (Fake::default(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&saved, file).unwrap();
    node.says("PatchConfig", [Reply::at(&Config::default(), 9)]);
    let line = line.replace("FILE", saved.path().to_str().unwrap());
    let ran = mesh(&node, &format!("config set {line} --idempotency-key k")).await;
    (ran, node.requests("PatchConfig").pop())
}

#[tokio::test]
async fn settings_file_may_have_comments_and_any_encoding() {
    let expected = set_config(b"", "a.b=20% c=30s d=2 --reset e").await.1.unwrap();
    let text = "# Zoë's policy: a=b\n\na.b=20%\n  c = \"30s\"  # why\nd=1\ne=1";
    let windows = format!("\u{feff}{text}\n\n").replace('\n', " \r\n");
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for file in [text.as_bytes(), windows.as_bytes(), &utf16] {
        let (ran, request) = set_config(file, "-f FILE d=2 --reset e").await;
        assert_eq!(request.as_ref(), Some(&expected), "{}", ran.err);
    }
}

#[tokio::test]
async fn unusable_settings_file_is_refused_with_the_cause() {
    for (file, cause) in [
        (&b"a=1\nb: 2\n"[..], "line 2 is not one NAME=VALUE"),
        (b"a=1 b=2\n", "line 1 is not one NAME=VALUE"),
        (b"a=1\na=2\n", "`a` is given twice"),
        (b"# a=1\n", "it has no settings"),
        (b"a=1\n# Zo\xeb\n", "line 2 is not UTF-8"),
    ] {
        let (ran, request) = set_config(file, "-f FILE").await;
        assert!(
            ran.exit == 2 && request.is_none() && ran.err.contains(cause),
            "{}",
            ran.err
        );
    }
}

/// Returns the arguments of a command and of all its subcommands.
fn arguments(command: &clap::Command) -> Vec<clap::Arg> {
    command
        .get_arguments()
        .cloned()
        .chain(command.get_subcommands().flat_map(arguments))
        .collect()
}

/// Parses `text` with every argument of `mesh` that `selects` chooses.
fn parse_with_each<T: Clone + Send + Sync + 'static>(
    selects: fn(&clap::Arg) -> bool,
    text: &str,
) -> Vec<Result<T, String>> {
    let parse = |argument: clap::Arg| {
        let alone = clap::Arg::new("value").value_parser(argument.get_value_parser().clone());
        let matches = clap::Command::new("mesh")
            .arg(alone)
            .try_get_matches_from(["mesh", text]);
        matches
            .map(|mut matches| matches.remove_one("value").unwrap())
            .map_err(|error| format!("{}: {error}", argument.get_id()))
    };
    let results: Vec<_> = arguments(&meshkit_cli::command())
        .into_iter()
        .filter(selects)
        .map(parse)
        .collect();
    assert!(results.len() >= 5);
    results
}

fn has_value_name(argument: &clap::Arg, name: &str) -> bool {
    argument.get_value_names().is_some_and(|names| names[0] == name)
}

#[test]
fn every_path_argument_expands_a_tilde() {
    // The agent's `--key` only borrows the type of the global flag that it replaces.
    let is_path = |argument: &clap::Arg| {
        argument.get_value_parser().type_id() == TypeId::of::<PathBuf>() && !has_value_name(argument, "PLACE")
    };
    // A namespace's `--key` takes only a path that exists.
    for parsed in parse_with_each(is_path, "~/.") {
        assert_eq!(parsed, Ok(api_input::path::expand("~/.")));
    }
}

#[test]
fn every_duration_argument_has_the_same_grammar() {
    for (text, ms) in [
        ("1m30s", 90_000),
        ("2.5s", 2_500),
        ("1500ms", 1_500),
        ("20 min", 1_200_000),
    ] {
        for parsed in parse_with_each(|argument| has_value_name(argument, "DURATION"), text) {
            assert_eq!(parsed, Ok(Duration::from_millis(ms)));
        }
    }
}

#[test]
fn every_address_argument_brackets_ipv6_or_shows_how() {
    let parse = |text| parse_with_each::<String>(|argument| has_value_name(argument, "HOST:PORT"), text);
    for (text, address) in [
        ("fd00::1:17000", "[fd00::1]:17000"),
        ("[::1]:7", "[::1]:7"),
        ("fe80::1%eth0:8443", "[fe80::1%eth0]:8443"),
        ("db:7", "db:7"),
    ] {
        assert!(
            parse(text).iter().all(|parsed| parsed.as_deref() == Ok(address)),
            "{text}"
        );
    }
    for (text, advice) in [("fd00::1:7000", "write [fd00::1]:7000"), ("::1", "write [::1]:PORT")] {
        assert!(
            parse(text)
                .into_iter()
                .all(|parsed| parsed.unwrap_err().contains(advice)),
            "{text}"
        );
    }
}
