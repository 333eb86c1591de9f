#![allow(clippy::unwrap_used)]

use std::path::Path;

use super::*;

fn parse(text: &str, environment: &[(&str, &str)]) -> Result<Config, Box<Invalid>> {
    let environment = environment
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Config::parse(Path::new("node.toml"), text, environment)
}

/// A minimal valid file.
const MINIMAL: &str = "[node]\nid = 2\ndata_dir = \"/d\"\n[mesh]\nid = \"m\"\ncluster = \"c\"\n";

fn refused(extra: &str) -> String {
    parse(&format!("{MINIMAL}{extra}"), &[]).unwrap_err().to_string()
}

#[test]
fn report_of_many_errors_shows_the_first_and_counts_the_rest() {
    let grants = "[[auth.provider.grant]]\nsubjetc = 'ann'\n".repeat(2_000);
    let report = refused(&format!("[[auth.provider]]\n{grants}"));
    assert!(
        report.ends_with("the first 50 of 2000 errors\n") && report.lines().count() < 1_000,
        "{report}"
    );
}

#[test]
fn print_default_output_parses_to_the_defaults() {
    assert_eq!(parse(&print::defaults(), &[]).unwrap(), Config::default());
}

#[test]
fn print_default_matches_snapshot() {
    insta::assert_snapshot!("print_default", print::defaults());
}

#[test]
fn brief_output_round_trips() {
    let mut config = parse(MINIMAL, &[]).unwrap();
    config.mesh.members = value::Tables(vec![
        sections::Member {
            id: 1,
            raft: "[::1]:1".into(),
            api: "a.example:2".into(),
        },
        sections::Member {
            id: 2,
            ..sections::Member::default()
        },
    ]);
    config.auth.binding = value::Tables(vec![sections::AuthBinding {
        spiffe: "spiffe://m/client/*".into(),
        subject: "q\"uo\\te\n".into(),
        scopes: value::Texts(vec!["mesh.admin".into()]),
    }]);
    config.auth.key_files = value::Paths(vec!["/k1".into(), "/k 2".into()]);
    config.auth.jwks_file = Some("/jwks".into());
    config.audit.directory = Some("/audit".into());
    config.telemetry.metrics_listen = Some(([127, 0, 0, 1], 9).into());
    config.log.format = sections::LogFormat::Json;
    let text = print::minimal(&config);
    assert_eq!(parse(&text, &[]).unwrap(), config, "{text}");
    assert!(!text.contains("heartbeat"), "only what differs is written: {text}");
}

#[test]
fn an_unknown_key_is_refused_with_line_caret_and_the_nearest() {
    insta::assert_snapshot!(refused("[raft]\nheartbeat_ms = 1\nhartbeat_interval_ms = 100\n"));
}

#[test]
fn a_binding_of_another_meshs_names_is_refused_with_line_and_caret() {
    insta::assert_snapshot!(refused(
        "[[auth.binding]]\nspiffe = \"spiffe://m/client/*\"\nscopes = [\"mesh.read\"]\n\
         [[auth.binding]]\nspiffe = \"spiffe://other/client/*\"\nscopes = [\"mesh.admin\"]\n"
    ));
}

#[test]
fn every_problem_is_told_at_once() {
    insta::assert_snapshot!(refused(
        "[raft]\nheartbeat_interval_ms = 5\nelection_timeout_min_ms = \"soon\"\n[rafd]\n[log]\nlevel = \"loud\"\n\
         [limits]\nbody_bytes_max = -1\n[api]\nlisten = \"localhost\"\n"
    ));
}

#[test]
fn missing_required_keys_are_reported() {
    let message = parse("[node]\nid = 1\n", &[]).unwrap_err().to_string();
    for missing in [
        "`data_dir` is missing from [node]",
        "`id` is missing from [mesh]",
        "`cluster` is missing",
    ] {
        assert!(message.contains(missing), "{missing}: {message}");
    }
}

#[test]
fn syntax_error_reports_its_line() {
    let message = refused("[raft\n");
    assert!(message.contains("node.toml:7"), "{message}");
}

#[test]
fn the_environment_overrides_the_file_and_is_checked_alike() {
    let environment = [
        ("MESHKIT_RAFT__HEARTBEAT_INTERVAL_MS", "60"),
        ("MESHKIT_API__LISTEN", "127.0.0.1:9"),
        ("MESHKIT_LOG__LEVEL", "debug"),
        ("MESHKIT_MESH__ID", "\"quoted\""),
        ("MESHKIT_AUTH__KEY_FILES", "[\"/k\"]"),
        ("MESHKIT_BIN_DIR", "not ours"),
    ];
    let config = parse(&format!("{MINIMAL}[raft]\nheartbeat_interval_ms = 50\n"), &environment).unwrap();
    assert_eq!(config.raft.heartbeat_interval_ms, 60);
    assert_eq!(config.api.listen.port(), 9);
    assert_eq!(config.log.level, sections::LogLevel::Debug);
    assert_eq!(config.mesh.id, "quoted");
    assert_eq!(config.auth.key_files.0, [Path::new("/k")]);

    let wrong = [
        ("MESHKIT_RAFT__HEARTBEAT", "1"),
        ("MESHKIT_RAFD__X", "1"),
        ("MESHKIT_LIMITS__HEADERS_MAX", "1"),
    ];
    let message = parse(MINIMAL, &wrong).unwrap_err().to_string();
    for (name, _) in wrong {
        assert!(message.contains(name), "{name}: {message}");
    }
}

#[test]
fn inconsistent_values_are_rejected() {
    for (extra, message) in [
        (
            "[raft]\nelection_timeout_min_ms = 2000\n",
            "more than `election_timeout_min_ms`",
        ),
        ("[raft]\nheartbeat_interval_ms = 400\n", "less than three heartbeats"),
        ("[api]\nlong_poll_default_ms = 70000\n", "more than `long_poll_max_ms`"),
        (
            "[telemetry]\nmetrics_listen = \"0.0.0.0:9\"\n",
            "not a loopback address",
        ),
        ("[tls]\nca_file = \"\"\n", "`ca_file` is empty"),
        ("[log]\nfilter = \"a=b=c\"\n", "`filter`"),
        (
            "[[auth.binding]]\nspiffe = \"spiffe://m/client/a\"\nscopes = [\"root\"]\n",
            "is not a scope",
        ),
        (
            "[[auth.binding]]\nspiffe = \"https://m/client/a\"\nscopes = [\"mesh.read\"]\n",
            "must begin with `spiffe://m/`",
        ),
        (
            "[[auth.binding]]\nspiffe = \"spiffe://m/client/*\"\nscopes = [\"mesh.peer\"]\n",
            "`mesh.peer` is only for peers",
        ),
        (
            "[[auth.binding]]\nspiffe = \"spiffe://m/peer/*\"\nscopes = [\"mesh.join\"]\n",
            "`mesh.join` is only for services",
        ),
        (
            "[[auth.binding]]\nspiffe = \"spiffe://n/client/a\"\nscopes = [\"mesh.read\"]\n",
            "must begin with `spiffe://m/`",
        ),
        (
            "[[auth.binding]]\nspiffe = \"spiffe://m/client/a*\"\nscopes = [\"mesh.read\"]\n",
            "must be a whole segment",
        ),
        (
            "[[auth.binding]]\nspiffe = \"spiffe://m//a\"\nscopes = [\"mesh.read\"]\n",
            "empty segment",
        ),
        (
            "[[auth.binding]]\nspiffe = \"spiffe://m/client/a\"\n",
            "`scopes` is missing from this entry",
        ),
        (
            "[[mesh.members]]\nid = 1\nraft = \"a:1\"\napi = \"nowhere\"\n",
            "not `host:port`",
        ),
        (
            "[[mesh.members]]\nid = 1\nraft = \"a:1\"\napi = \"a:2\"\n[[mesh.members]]\nid = 1\nraft = \"a:1\"\napi = \"a:2\"\n",
            "listed twice",
        ),
    ] {
        let refusal = parse(&format!("{}{extra}", MINIMAL), &[]);
        let refusal = refusal.unwrap_err().to_string();
        assert!(refusal.contains(message), "{extra}: {refusal}");
    }
    assert!(
        parse(&MINIMAL.replace("\"c\"", "\"C\""), &[])
            .unwrap_err()
            .to_string()
            .contains("is not an id")
    );
}

#[test]
fn relative_paths_resolve_against_the_files_directory() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    std::fs::write(&file, format!("{MINIMAL}[tls]\nca_file = \"ca.crt\"\n")).unwrap();
    let config = Config::load(&file).unwrap();
    assert_eq!(config.tls.ca_file, dir.path().join("ca.crt"));
    assert_eq!(config.node.data_dir, Path::new("/d"));
    let missing = Config::load(&dir.path().join("none.toml")).unwrap_err().to_string();
    assert!(
        missing.contains("none.toml") && missing.contains("print-default"),
        "{missing}"
    );
}

#[test]
fn no_input_makes_the_reader_panic() {
    let good = print::defaults();
    for cut in (0..good.len()).filter(|cut| good.is_char_boundary(*cut)).step_by(7) {
        let _ = parse(&good[..cut], &[]).map_err(|invalid| invalid.to_string());
        let _ = parse(&format!("{}\u{0}[[\u{e9}{}", &good[..cut], &good[cut..]), &[]).map_err(|i| i.to_string());
    }
}

#[test]
fn other_spellings_equal_the_plain_value() {
    for (section, key, typed, plain) in [
        ("raft", "idle_timeout_ms", "'1m30s'", "90000"),
        ("raft", "idle_timeout_ms", "'2.5s'", "2500"),
        ("raft", "idle_timeout_ms", "' 2_500 '", "2500"),
        ("auth", "session_max_s", "'20m'", "1200"),
        ("raft", "connections_max", "'99'", "99"),
        ("raft", "lease_reads", "'TRUE'", "true"),
        ("log", "level", "'Debug '", "'debug'"),
        ("api", "listen", "':::7401'", "'[::]:7401'"),
        ("api", "listen", "'[fe80::1%lo]:7401'", "'[fe80::1%1]:7401'"),
        ("api", "advertise", "'fe80::1%lo:7401'", "'[fe80::1%lo]:7401'"),
        ("raft", "connections_max", "'0x63'", "99"),
        ("api", "advertise", "'::1:7401'", "'[::1]:7401'"),
        ("replication", "follow", "['::1:7411']", "['[::1]:7411']"),
    ] {
        let file = |value| parse(&format!("{MINIMAL}[{section}]\n{key} = {value}\n"), &[]).unwrap();
        assert_eq!(file(typed), file(plain), "{key} = {typed}");
        let variable = format!("MESHKIT_{section}__{key}").to_uppercase();
        let overridden = parse(MINIMAL, &[(&variable, typed.trim_matches('\''))]).unwrap();
        assert_eq!(overridden, file(plain), "{variable}={typed}");
    }
}

#[test]
fn variable_that_looks_like_a_number_is_text_for_a_text_key() {
    for text in ["2024", "1_000", "0x10", "true", "1.10", "2024-01-01"] {
        let environment = [("MESHKIT_NODE__DATA_DIR", text), ("MESHKIT_MESH__CLUSTER", text)];
        let config = parse(MINIMAL, &environment).unwrap();
        assert!(config.node.data_dir.ends_with(text), "{text}");
        assert_eq!(config.mesh.cluster, text);
    }
}

#[test]
fn unusable_spellings_are_refused_with_the_cause() {
    for (extra, cause) in [
        ("[raft]\nwrite_timeout_ms = '15m'", "15m is outside 50 ms to 10 min"),
        ("[raft]\nconnections_max = '1'", "1 is outside 8 to"),
        ("[raft]\nsnapshot_bytes_per_s = '30d'", "a whole number is expected"),
        ("[auth]\nclock_skew_s = '2.5s'", "not a whole number of seconds"),
        ("[raft]\nwrite_timeout_ms = 5s", "put a duration in quotes"),
        ("[raft]\nlease_reads = True", "in lower case"),
        ("[log]\nlevel = “info”", "typographic quotes"),
        ("[log]\nlevel\u{a0}= 'info'", "no-break space"),
        ("[RAFT]", "did you mean `[raft]`"),
        ("region = 'EU-West'", "write \"eu-west\""),
    ] {
        let message = refused(extra);
        assert!(message.contains(cause), "{extra}: {message}");
    }
}
