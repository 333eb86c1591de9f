//! Detects environment variables that are misspelt settings.
//!
//! The settings reader rejects `MESHKIT_<SECTION>__<KEY>` with an unknown section or key. This module handles variables
//! that do not have this form, such as `MESHKIT_LOG_LEVEL`.

use proto::names::is_near_miss;

use super::Config;
use super::document::{ENV_PREFIX, Location, Problems};
use super::value::quote;

/// The environment variable of one setting.
struct Variable {
    name: String,
    /// Its name without the section, if the key is specific enough.
    short: Option<String>,
    /// The value in force, as TOML.
    value: Option<String>,
}

/// Reports every misspelt variable with the intended name, unless its value equals the effective value.
pub fn report_errors(environment: &[(String, String)], config: &Config, problems: &mut Problems) {
    let suspects = environment.iter().filter(|(name, _)| is_suspect(name));
    for (given, text) in suspects {
        let known = variables(config);
        let full = known.iter().find(|known| is_near_miss(given, &known.name));
        let intended = full.or_else(|| {
            let near = |known: &&Variable| known.short.as_ref().is_some_and(|short| is_near_miss(given, short));
            known.iter().find(near)
        });
        let Some(intended) = intended else { continue };
        let is_effective = intended
            .value
            .as_ref()
            .is_some_and(|value| value == text || *value == quote(text));
        if !is_effective {
            let help = format!("set {} instead, and unset {given}", intended.name);
            let message = format!("unknown setting; did you mean {}?", intended.name);
            problems.add(&Location::Env(given.clone()), message, Some(help));
        }
    }
}

/// Returns true if a variable may be meant for a node and is not read as a setting. `MESH_*` belongs to `mesh`, unless it
/// has the form of a setting.
fn is_suspect(name: &str) -> bool {
    let upper = name.to_ascii_uppercase();
    let is_setting = name.strip_prefix(ENV_PREFIX).is_some_and(|rest| rest.contains("__"));
    !is_setting && (upper.starts_with("MESHKIT") || (upper.starts_with("MESH_") && name.contains("__")))
}

fn variables(config: &Config) -> Vec<Variable> {
    let mut all = Vec::new();
    config.each_section(|section| {
        for (key, value) in section.settings() {
            let (section, key) = (section.name().to_ascii_uppercase(), key.to_ascii_uppercase());
            all.push(Variable {
                name: format!("{ENV_PREFIX}{section}__{key}"),
                // A single word is too ambiguous to identify a setting.
                short: key.contains('_').then(|| format!("{ENV_PREFIX}_{key}")),
                value,
            });
        }
    });
    all
}

#[cfg(test)]
mod tests {
    use proto::names;

    use super::*;

    fn found(name: &str, text: &str) -> Vec<String> {
        let mut problems = Problems::default();
        report_errors(&[(name.to_owned(), text.to_owned())], &Config::default(), &mut problems);
        problems.0.into_iter().map(|problem| problem.message).collect()
    }

    #[test]
    fn misspelt_settings_are_refused_with_the_name_that_was_meant() {
        for (given, meant) in [
            ("MESHKIT_LOG_LEVEL", "MESHKIT_LOG__LEVEL"),
            ("MESHKIT_LOGLEVEL", "MESHKIT_LOG__LEVEL"),
            ("meshkit_log__level", "MESHKIT_LOG__LEVEL"),
            ("MESH_LOG__LEVEL", "MESHKIT_LOG__LEVEL"),
            ("MESHKIT_NODE_DATA_DIR", "MESHKIT_NODE__DATA_DIR"),
            ("MESHKIT_DATA_DIR", "MESHKIT_NODE__DATA_DIR"),
            (
                "MESHKIT_RAFT_HEARTBEAT_INTERVALL_MS",
                "MESHKIT_RAFT__HEARTBEAT_INTERVAL_MS",
            ),
        ] {
            let found = found(given, "x");
            assert!(found.len() == 1 && found[0].contains(meant), "{given}: {found:?}");
        }
        assert!(found("MESHKIT_LOG_LEVEL", "info").is_empty(), "it is `info` anyway");
    }

    #[test]
    fn variables_of_others_pass() {
        let others = "MESHKIT_BIN_DIR MESHKIT_CACHE MESHKIT_TEST_CLOCK MESHKIT_PORT MESHKIT_SERVICE_HOST \
            MESHKIT_SERVICE_PORT MESHKIT_SERVICE_PORT_API MESHKIT_NODE_PORT MESHKIT_API_PORT MESHKIT_RAFT_SERVICE_HOST \
            MESHKIT_RAFT_PORT_7501_TCP_ADDR MESHKIT_VERSION MESHKIT_IMAGE MESH_CA_FILE MESH_ENDPOINT MESHKIT_LOG__LEVEL \
            MESHKIT_FLEET MESHKIT_TEST_TIMEOUT MESHKIT_TEST_KEEP MESHKIT_CHOSEN MESHKIT_BLESS MESHKIT_UPDATE_GOLDEN \
            MESHKIT_CHAOS_WITH MESHKIT_MISSING MESHKIT_FUZZ_SEED MESHKIT_FUZZ_INPUTS \
            MESHKIT_CONTRACT_SEED MESHKIT_CONTRACT_EXAMPLES";
        let client = names::CLIENT_VARIABLES.iter().map(|known| known.text);
        for name in others.split_whitespace().chain(client) {
            assert!(found(name, "x").is_empty(), "{name}");
        }
    }

    #[test]
    fn no_setting_is_a_near_miss_of_another_or_of_a_variable_of_the_client() {
        let all = variables(&Config::default());
        for known in &all {
            assert_eq!(names::suggest_client_variable(&known.name), None, "{}", known.name);
            for other in &all {
                assert!(
                    !is_near_miss(&known.name, &other.name),
                    "{} and {}",
                    known.name,
                    other.name
                );
            }
        }
    }
}
