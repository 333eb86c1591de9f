//! Finds changed settings that take effect only after a restart.

use super::settings::Section;

/// The settings that SIGHUP applies. Every other one, including any new one, is reported as needing a restart.
const RELOADED: &[(&str, &[&str])] = &[
    ("tls", &["ca_file", "cert_file", "key_file", "reload_interval_ms"]),
    ("auth", &["issuer", "clock_skew_s", "jwks_file", "key_files", "binding"]),
    ("attestation", &["statement_file", "authority_files"]),
    ("log", &["level", "filter"]),
];

/// Returns the keys of section `name` that differ and are not reloaded, as `name.key`.
pub(super) fn changes<S: Section>(name: &str, running: &S, wanted: &S) -> Vec<String> {
    let value = |section: &S, key: &str| {
        let plain = section.show().into_iter().find(|(shown, _)| *shown == key);
        (
            plain,
            section.show_arrays().into_iter().find(|(shown, _)| *shown == key),
        )
    };
    let is_reloaded = |key| {
        RELOADED
            .iter()
            .any(|(section, keys)| *section == name && keys.contains(&key))
    };
    S::keys()
        .iter()
        .filter(|key| !is_reloaded(key.name) && value(running, key.name) != value(wanted, key.name))
        .map(|key| format!("{name}.{}", key.name))
        .collect()
}
