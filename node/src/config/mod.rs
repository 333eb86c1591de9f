//! The node's configuration: one TOML file, overridden by `MESHKIT_<SECTION>__<KEY>`.
//!
//! An unknown key, a missing key or a value out of range makes the whole file invalid. All errors are reported
//! together, with line and caret. `sections/` declares the keys, and this module reads a file into them.

pub mod address;
pub mod check;
pub mod document;
mod file;
pub mod log_filter;
mod misspelt;
pub mod parts;
pub mod print;
#[cfg(test)]
mod reference;
pub mod report;
mod restart;
pub mod sections;
pub mod settings;
pub mod value;
mod witness;

use std::path::Path;

use document::{Document, Overrides, Problems};
pub use report::Invalid;
use sections::{
    Api, Attestation, Audit, Auth, Backup, Limits, Log, Mesh, Node, Raft, Replication, Retention, Storage, Telemetry,
    Tls,
};
use settings::Section;
pub use witness::WitnessConfig;

macro_rules! config {
    ($( $(#[doc = $doc:literal])* $name:ident : $ty:ty; )*) => {
        /// The configuration of a node.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Config { $( $(#[doc = $doc])* pub $name: $ty, )* }

        /// The sections' names, in the order of documentation.
        pub const SECTIONS: &[&str] = &[$(stringify!($name)),*];

        impl Config {
            fn read(document: &mut Document<'_>, problems: &mut Problems) -> Self {
                Self { $(
                    $name: {
                        let entries = document.take(stringify!($name));
                        let section = <$ty>::read(&entries, problems);
                        check::$name(&section, &entries, problems);
                        section
                    },
                )* }
            }

            /// Returns the settings that differ from `running` and that SIGHUP does not apply, as `section.key`.
            pub fn changes_needing_restart(&self, running: &Self) -> Vec<String> {
                [$( restart::changes(stringify!($name), &running.$name, &self.$name) ),*].concat()
            }

            /// Calls `visit` with each section's name, documentation, keys, values and arrays.
            fn each_section(&self, mut visit: impl FnMut(print::SectionText)) {
                $( visit(print::SectionText::new(stringify!($name), &self.$name)); )*
            }
        }
    };
}

config! {
    /// This process.
    node: Node;
    /// The mesh and cluster it belongs to.
    mesh: Mesh;
    /// The API listener.
    api: Api;
    /// Consensus.
    raft: Raft;
    /// The stores on disk.
    storage: Storage;
    /// Certificates.
    tls: Tls;
    /// Authentication and authorization.
    auth: Auth;
    /// Request limits.
    limits: Limits;
    /// Audit checkpoints.
    retention: Retention;
    /// The audit trail in files.
    audit: Audit;
    /// Backups on this host.
    backup: Backup;
    /// Log lines.
    log: Log;
    /// Metrics and traces.
    telemetry: Telemetry;
    /// Links to other clusters.
    replication: Replication;
    /// Attestation on those links.
    attestation: Attestation;
}

impl Config {
    /// Reads `file` and applies the environment's overrides.
    ///
    /// Relative paths in it are relative to the directory of the file.
    pub fn load(file: &Path) -> Result<Self, Box<Invalid>> {
        let text = file::read(file, "`meshkit-node config print-default` shows a complete file")?;
        let mut config = Self::parse(file, &text, file::environment())?;
        config.resolve_paths(api_input::standard::folder_of(file));
        Ok(config)
    }

    /// Parses configuration text and applies the overrides in `environment`. `file` is used only in errors.
    pub fn parse(
        file: &Path,
        text: &str,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, Box<Invalid>> {
        let environment: Vec<_> = environment.into_iter().collect();
        let overrides = Overrides::parse(environment.iter().cloned());
        file::parse(file, text, &overrides, SECTIONS, |document, problems| {
            let bindings = document.element_locations("auth", "binding", "spiffe");
            let mut config = Self::read(document, problems);
            check::across_sections(&config, &bindings, problems);
            misspelt::report_errors(&environment, &config, problems);
            config.bracket_addresses();
            config
        })
    }

    /// Puts IPv6 hosts in brackets, since addresses become parts of URLs.
    fn bracket_addresses(&mut self) {
        let members = self
            .mesh
            .members
            .0
            .iter_mut()
            .flat_map(|member| [&mut member.raft, &mut member.api]);
        let advertised = self.api.advertise.iter_mut().chain(&mut self.raft.advertise);
        for address in members.chain(advertised).chain(&mut self.replication.follow.0) {
            *address = address::bracketed(address);
        }
    }

    /// Returns the settings whose text ends with white space. It is part of the value, and invisible in other messages.
    pub fn padded_settings(&self) -> Vec<String> {
        let is_padded = |toml: &str| [" \"", "\\t\"", "\\r\"", "\\n\""].iter().any(|end| toml.ends_with(end));
        let mut padded = Vec::new();
        self.each_section(|section| {
            for (key, value) in section.settings() {
                if let Some(value) = value.filter(|value| is_padded(value)) {
                    padded.push(format!("{}.{key} = {value}", section.name()));
                }
            }
        });
        padded
    }

    /// Makes every relative path relative to `base`.
    fn resolve_paths(&mut self, base: &Path) {
        let tls = &mut self.tls;
        file::resolve(base, [&mut tls.ca_file, &mut tls.cert_file, &mut tls.key_file]);
        file::resolve(base, self.audit.directory.iter_mut().chain([&mut self.node.data_dir]));
        file::resolve(
            base,
            self.backup.directory.iter_mut().chain(&mut self.backup.token_file),
        );
        file::resolve(base, self.auth.paths_mut());
        file::resolve(base, self.attestation.paths_mut());
    }
}

#[cfg(test)]
mod tests;
