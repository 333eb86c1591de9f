//! Log filters: a default level, and overrides per component.

use tracing_subscriber::filter::{LevelFilter, Targets};

/// The target that is always logged: changes of the log level by an operator.
const AUDIT_TARGET: &str = "meshkit::audit";

/// MeshKit's components: their name in a filter, and their `tracing` target.
const COMPONENTS: [(&str, &str); 7] = [
    ("access", "meshkit::access"),
    ("api_server", "meshkit_api_server"),
    ("controllers", "meshkit_controllers"),
    ("node", "meshkit_node"),
    ("raft", "meshkit_raft"),
    ("raft_rocksdb", "meshkit_raft_rocksdb"),
    ("meshkit", "meshkit"),
];

/// The folders that group this crate's modules. A filter may leave them out.
const NODE_FOLDERS: [&str; 4] = ["commands", "machine", "running", "telemetry"];

/// Third-party libraries that log.
const LIBRARIES: [&str; 10] = [
    "openraft",
    "h2",
    "hyper",
    "hyper_util",
    "quinn",
    "quinn_proto",
    "rustls",
    "tokio_rustls",
    "tonic",
    "tower",
];

/// A filter as in the configuration: `info`, `raft=debug`, `info,raft=debug,access=off`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// The default level, if the filter sets one.
    level: Option<LevelFilter>,
    overrides: Vec<(String, LevelFilter)>,
}

impl Filter {
    /// Parses a filter. An empty filter has no level and no overrides.
    ///
    /// # Errors
    /// The filter is invalid; the message lists the valid values. An unknown component is rejected, because it would
    /// silently match nothing.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut filter = Self::default();
        if text.trim().is_empty() {
            return Ok(filter);
        }
        for directive in text.split(',').map(str::trim) {
            match directive.split_once('=') {
                None => {
                    let why = || format!("`{directive}` is neither a level ({LEVELS}) nor PART=LEVEL");
                    let level = parse_level(directive).ok_or_else(why)?;
                    if filter.level.replace(level).is_some() {
                        return Err(format!("`{directive}` is a second level without a part; give only one"));
                    }
                }
                Some((part, word)) => {
                    let level =
                        parse_level(word).ok_or_else(|| format!("`{word}` is not a level; use one of {LEVELS}"))?;
                    let targets = add_node_folders(resolve_target(part.trim())?);
                    filter
                        .overrides
                        .extend(targets.into_iter().map(|target| (target, level)));
                }
            }
        }
        Ok(filter)
    }

    /// Returns true if the filter sets a default level.
    pub fn has_default_level(&self) -> bool {
        self.level.is_some()
    }

    /// Returns the enabled targets. `level` applies if the filter sets no default level.
    pub fn targets(&self, level: LevelFilter) -> Targets {
        let level = self.level.unwrap_or(level);
        let quiet = level.min(LevelFilter::INFO);
        // Libraries log their internals, so they are kept quiet. The node logs the events that matter to operators.
        let consensus = if level >= LevelFilter::DEBUG {
            LevelFilter::WARN
        } else {
            level.min(LevelFilter::ERROR)
        };
        let mut targets = Targets::new().with_default(level).with_target("openraft", consensus);
        for library in LIBRARIES.into_iter().skip(1) {
            targets = targets.with_target(library, quiet);
        }
        let exceptions = self.overrides.iter().map(|(target, level)| (target.clone(), *level));
        targets
            .with_targets(exceptions)
            .with_target(AUDIT_TARGET, LevelFilter::INFO)
    }
}

const LEVELS: &str = "off, error, warn, info, debug, trace";

fn parse_level(word: &str) -> Option<LevelFilter> {
    // Accept only names: `tracing` would also parse numbers.
    let word = word.trim();
    let known = LEVELS.split(", ").any(|level| level.eq_ignore_ascii_case(word));
    known.then(|| word.parse().ok()).flatten()
}

/// Returns the `tracing` target of a component: `raft::net` becomes `meshkit_raft::net`.
fn resolve_target(part: &str) -> Result<String, String> {
    let (first, rest) = match part.split_once("::") {
        Some((first, rest)) => (first, format!("::{rest}")),
        None => (part, String::new()),
    };
    let ours = COMPONENTS
        .iter()
        .find(|(short, long)| first == *short || first == *long || part == *long);
    if let Some((_, long)) = ours {
        return Ok(if part == *long {
            part.to_owned()
        } else {
            format!("{long}{rest}")
        });
    }
    if LIBRARIES.contains(&first) {
        return Ok(part.to_owned());
    }
    let parts: Vec<&str> = COMPONENTS.iter().map(|(short, _)| *short).chain(LIBRARIES).collect();
    Err(format!("there is no part `{part}`; use one of {}", parts.join(", ")))
}

/// Returns the targets that `target` may stand for: `meshkit_node::tls` is `meshkit_node::running::tls`.
fn add_node_folders(target: String) -> Vec<String> {
    let is_top_level = |name: &str| name == "program" || NODE_FOLDERS.contains(&name);
    match target.strip_prefix("meshkit_node::") {
        Some(module) if !module.split("::").next().is_some_and(is_top_level) => {
            Vec::from(NODE_FOLDERS.map(|folder| format!("meshkit_node::{folder}::{module}")))
        }
        _ => vec![target],
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tracing::Level;

    use super::*;

    fn enables(filter: &str, target: &str, level: &Level) -> bool {
        Filter::parse(filter)
            .unwrap()
            .targets(LevelFilter::INFO)
            .would_enable(target, level)
    }

    #[test]
    fn levels_and_exceptions() {
        assert!(enables("", "meshkit_raft::net", &Level::INFO));
        assert!(!enables("", "meshkit_raft::net", &Level::DEBUG));
        assert!(enables("raft=debug", "meshkit_raft::net", &Level::DEBUG));
        assert!(enables("meshkit_raft=debug", "meshkit_raft::net", &Level::DEBUG));
        assert!(enables("raft::net=trace", "meshkit_raft::net::conn", &Level::TRACE));
        assert!(!enables("raft::net=trace", "meshkit_raft::log", &Level::DEBUG));
        assert!(enables("error, raft = debug", "meshkit_raft", &Level::DEBUG));
        assert!(!enables("error,raft=debug", "meshkit_node::program", &Level::INFO));
        assert!(!enables("access=off", "meshkit::access", &Level::ERROR));
        assert!(enables("DEBUG", "meshkit_node", &Level::DEBUG));
        assert!(!enables("debug", "h2::proto", &Level::DEBUG));
        assert!(enables("h2=debug", "h2::proto", &Level::DEBUG));
        for filter in ["off", "error,meshkit=off", ""] {
            assert!(enables(filter, AUDIT_TARGET, &Level::INFO), "{filter}");
        }
    }

    #[test]
    fn node_module_matches_with_or_without_its_folder() {
        for (filter, module) in [
            ("node::tls=debug", "running::tls::listen"),
            ("meshkit_node::disk::forecast=debug", "machine::disk::forecast"),
            ("node::witness=debug", "commands::witness"),
            ("node::witness=debug", "running::witness"),
            ("node::running::tls=debug", "running::tls"),
            ("node::program=debug", "program"),
        ] {
            let target = format!("meshkit_node::{module}");
            assert!(enables(filter, &target, &Level::DEBUG), "{filter}");
        }
        assert!(!enables("node::run=debug", "meshkit_node::running::tls", &Level::DEBUG));
    }

    #[test]
    fn invalid_filters_are_rejected() {
        for (filter, why) in [
            ("loud", "`loud` is neither a level"),
            ("raft=loud", "`loud` is not a level"),
            ("rafft=debug", "there is no part `rafft`"),
            ("a=b=c", "`b=c` is not a level"),
            ("info,warn", "second level"),
            ("info,,raft=debug", "`` is neither"),
            ("=debug", "there is no part ``"),
            ("3", "`3` is neither"),
        ] {
            let error = Filter::parse(filter).unwrap_err();
            assert!(error.contains(why), "{filter}: {error}");
        }
    }
}
