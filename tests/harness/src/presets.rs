//! Settings of a mesh that several tests use.

use std::time::Duration;

use crate::{Mesh, Options};

/// Three nodes on which each drain step takes `settle`.
pub fn drains_take(settle: Duration) -> Options {
    let settle = (
        "MESHKIT_MESH__DRAIN_SETTLE_MS".to_owned(),
        settle.as_millis().to_string(),
    );
    Options {
        environment: vec![settle],
        ..Options::default()
    }
}

/// Three nodes that keep their leader through a stall of 8 s, for clients that do not retry. The first election is as slow.
pub fn stable_leader() -> Options {
    let set = |(end, ms): (&str, &str)| (format!("MESHKIT_RAFT__ELECTION_TIMEOUT_{end}_MS"), ms.to_owned());
    Options {
        environment: [("MIN", "2000"), ("MAX", "8000")].map(set).into(),
        ..Options::default()
    }
}

/// Adds settings to [`stable_leader`], by the names of their variables.
pub fn stable_leader_with(settings: &[(&str, &str)]) -> Options {
    let mut options = stable_leader();
    let more = settings
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    options.environment.extend(more);
    options
}

/// Combines [`stable_leader`] and [`drains_take`].
pub fn stable_leader_with_drains(settle: Duration) -> Options {
    let mut options = stable_leader();
    options.environment.extend(drains_take(settle).environment);
    options
}

/// Three nodes that purge their logs often, so that a lagging node needs a snapshot. `more` adds `[raft]` settings.
pub fn short_logs(more: &[(&str, &str)]) -> Options {
    let often = [
        ("SNAPSHOT_ENTRIES", "100"),
        ("LOG_ENTRIES_KEPT", "0"),
        ("LOG_PURGE_ENTRIES_MIN", "1"),
    ];
    let all = often.iter().chain(more);
    Options {
        environment: all
            .map(|(name, value)| (format!("MESHKIT_RAFT__{name}"), (*value).to_owned()))
            .collect(),
        ..Options::default()
    }
}

/// Options under which the leader can be paused for some seconds without an election. A new leader would apply or
/// discard the changes that the test holds up.
pub fn pausable_leader() -> Options {
    let timeouts = [("MIN", "1500"), ("MAX", "2000")];
    let set = |(end, ms): (&str, &str)| (format!("MESHKIT_RAFT__ELECTION_TIMEOUT_{end}_MS"), ms.to_owned());
    Options {
        environment: timeouts.map(set).into(),
        ..Options::default()
    }
}

/// Three nodes that reload their credentials often, and accept client certificates.
pub fn rotating() -> Options {
    let binding = r#"[{ spiffe = "spiffe://MESH/client/*", scopes = ["mesh.operate"] }]"#;
    Options {
        environment: vec![
            ("MESHKIT_TLS__RELOAD_INTERVAL_MS".to_owned(), "200".to_owned()),
            ("MESHKIT_AUTH__BINDING".to_owned(), binding.replace("MESH", "dev")),
        ],
        ..Options::default()
    }
}

/// Starts one node whose drains stay on their first step for longer than a test runs, unless they are forced.
pub fn start_with_slow_drains() -> Mesh {
    let options = Options {
        nodes: 1,
        ..drains_take(Duration::from_secs(300))
    };
    Mesh::start(options).unwrap()
}

/// Starts one node with the default settings.
pub fn mesh_of_one() -> Mesh {
    let options = Options {
        nodes: 1,
        ..Options::default()
    };
    Mesh::start(options).unwrap()
}
