//! `mesh version`

use std::sync::LazyLock;

use serde_json::json;

use crate::{app::App, failure::Failure, output::Format};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit of a packaged program. Only `scripts/dist.sh` sets the variable, because cargo compiles this crate again
/// whenever its value changes.
const COMMIT: Option<&str> = option_env!("MESHKIT_BUILD_COMMIT");

/// The version as people read it, such as `0.5.0`, or `0.5.0 (1a2b3c4d5e6f)` in a packaged program.
pub static FULL_VERSION: LazyLock<String> = LazyLock::new(|| full_version(VERSION, COMMIT));

/// Arguments of `mesh version`.
#[derive(Debug, clap::Args)]
pub struct Args {}

/// Prints the version of this program without contacting a server. `mesh status -o wide` shows the nodes' versions.
pub fn run(app: &mut App<'_>, _: &Args) -> Result<(), Failure> {
    let text = render(app.format(), VERSION, COMMIT);
    Ok(app.print_line(&text)?)
}

fn full_version(version: &str, commit: Option<&str>) -> String {
    match commit {
        Some(commit) => format!("{version} ({commit})"),
        None => version.to_owned(),
    }
}

/// Scripts compare the field `version`, so the commit has a field of its own.
fn render(format: Format, version: &str, commit: Option<&str>) -> String {
    match (format, commit) {
        (Format::Json | Format::Jsonl, Some(commit)) => json!({ "version": version, "commit": commit }).to_string(),
        (Format::Json | Format::Jsonl, None) => json!({ "version": version }).to_string(),
        // Without quotes, YAML reads a hash that has only digits as a number.
        (Format::Yaml, Some(commit)) => format!("version: {version}\ncommit: \"{commit}\""),
        (Format::Yaml, None) => format!("version: {version}"),
        (Format::Name | Format::Table | Format::Wide, _) => format!("mesh {}", full_version(version, commit)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packaged_program_names_its_commit_beside_an_unchanged_version() {
        let commit = Some("123456789012");
        assert_eq!(render(Format::Table, "1.2.3", commit), "mesh 1.2.3 (123456789012)");
        assert_eq!(
            render(Format::Yaml, "1.2.3", commit),
            "version: 1.2.3\ncommit: \"123456789012\""
        );

        let fields: serde_json::Value = serde_json::from_str(&render(Format::Json, "1.2.3", commit)).unwrap();
        assert_eq!(fields, json!({ "version": "1.2.3", "commit": "123456789012" }));
    }

    #[test]
    fn development_build_names_no_commit() {
        assert_eq!(render(Format::Table, "1.2.3", None), "mesh 1.2.3");
        assert_eq!(render(Format::Yaml, "1.2.3", None), "version: 1.2.3");
        assert_eq!(render(Format::Json, "1.2.3", None), r#"{"version":"1.2.3"}"#);
    }
}
