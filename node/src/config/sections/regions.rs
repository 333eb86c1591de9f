//! `[replication]`, `[attestation]` and `[witness]`: the links between regions.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::config::settings::{required, section, within};
use crate::config::value::{Paths, Texts};

section! {
    /// Links to the mesh's other clusters.
    pub struct Replication {
        /// API addresses (`host:port`) of nodes of other clusters. If any is given, an empty cluster is
        /// seeded from there and never begins a mesh of its own. Set it on every node of a new region.
        follow: Texts = Texts::default() => within(0, 64);
        /// Upgrade links to HTTP/3 if UDP is not blocked. Otherwise they use HTTP/2.
        http3: bool = true;
    }
}

section! {
    /// Signed statements on links between regions. Reloaded on SIGHUP, and when the files change.
    pub struct Attestation {
        /// The statement that this process presents, from `meshkit-node certs attest`.
        statement_file: Option<PathBuf> = None;
        /// PEM files with the P-256 public keys of attestation authorities. If any is given, the far
        /// side of every link must present a statement that one of them signed.
        authority_files: Paths = Paths::default() => within(0, 16);
    }
}

section! {
    /// The witness process.
    pub struct Witness {
        /// The id of the mesh that it serves.
        mesh: String = "mesh-1" => required().within(1, 64);
        /// The TCP address to listen on.
        listen: SocketAddr = ([127, 0, 0, 1], 7400) => required();
        /// The directory of its state.
        data_dir: PathBuf = "/var/lib/meshkit" => required();
    }
}

impl Attestation {
    /// Returns all paths in the section.
    pub(in crate::config) fn paths_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        self.statement_file.iter_mut().chain(&mut self.authority_files.0)
    }
}
