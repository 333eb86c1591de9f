//! The configuration of a witness. It shares `[tls]`, `[attestation]` and `[log]` with a node's.

use std::path::Path;

use super::document::{ENV_PREFIX, Entries, Overrides, Problems};
use super::sections::{Attestation, Log, Tls, Witness};
use super::settings::Section;
use super::{Invalid, check, file, restart};

const SECTIONS: &[&str] = &["witness", "tls", "attestation", "log"];

/// The contents of `witness.toml`.
#[derive(Clone, Debug)]
pub struct WitnessConfig {
    /// The process.
    pub witness: Witness,
    /// Certificates.
    pub tls: Tls,
    /// Attestation.
    pub attestation: Attestation,
    /// Log lines.
    pub log: Log,
}

impl WitnessConfig {
    /// Reads `file` and applies the environment's overrides. Relative paths resolve against the file's directory.
    pub fn load(file: &Path) -> Result<Self, Box<Invalid>> {
        let text = file::read(file, "`meshkit-node witness --help` lists the keys")?;
        let overrides = Overrides::parse(file::environment().filter(|(name, _)| !is_for_nodes(name)));
        let mut config = file::parse(file, &text, &overrides, SECTIONS, |document, problems| Self {
            witness: read_section(&document.take("witness"), problems, check::witness),
            tls: read_section(&document.take("tls"), problems, check::tls),
            attestation: read_section(&document.take("attestation"), problems, check::attestation),
            log: read_section(&document.take("log"), problems, check::log),
        })?;
        let Self {
            witness,
            tls,
            attestation,
            log: _,
        } = &mut config;
        let paths = [
            &mut witness.data_dir,
            &mut tls.ca_file,
            &mut tls.cert_file,
            &mut tls.key_file,
        ];
        file::resolve(
            api_input::standard::folder_of(file),
            attestation.paths_mut().chain(paths),
        );
        Ok(config)
    }

    /// Returns the settings that differ from `running` and that SIGHUP does not apply, as `section.key`.
    pub fn changes_needing_restart(&self, running: &Self) -> Vec<String> {
        [
            restart::changes("witness", &running.witness, &self.witness),
            restart::changes("tls", &running.tls, &self.tls),
            restart::changes("attestation", &running.attestation, &self.attestation),
            restart::changes("log", &running.log, &self.log),
        ]
        .concat()
    }
}

fn read_section<S: Section>(
    entries: &Entries<'_>,
    problems: &mut Problems,
    check: fn(&S, &Entries<'_>, &mut Problems),
) -> S {
    let section = S::read(entries, problems);
    check(&section, entries, problems);
    section
}

/// Returns true if a variable sets a section that only nodes have. Under `dev`, nodes and witness share an environment.
fn is_for_nodes(variable: &str) -> bool {
    let mut only_nodes = super::SECTIONS.iter().filter(|section| !SECTIONS.contains(section));
    only_nodes.any(|section| variable.starts_with(&format!("{ENV_PREFIX}{}__", section.to_ascii_uppercase())))
}
