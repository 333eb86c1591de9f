//! `[auth]`: the accepted tokens and client certificates, and their scopes.

use std::path::PathBuf;

use crate::config::settings::{required, section, within};
use crate::config::value::{Paths, Tables, Texts};

section! {
    /// Authentication and authorization. Reloaded on SIGHUP, except for `session_max_s`. The files named here are also
    /// reloaded when they change.
    pub struct Auth {
        /// The issuer (`iss`) that tokens must name. Their audience (`aud`) must be the mesh's id.
        issuer: String = "meshkit" => within(1, 256);
        /// Tolerated clock skew between the token issuer and this node.
        clock_skew_s: u64 = 30_u64 => within(0, 600);
        /// A JWKS file with additional public keys.
        jwks_file: Option<PathBuf> = None;
        /// PEM files with public keys that verify tokens, one or more per file. The key type determines the algorithm:
        /// ES256 for P-256, EdDSA for Ed25519, RS256 for RSA.
        key_files: Paths = Paths::default() => within(0, 64);
        /// Maximum duration of a browser session. A session never outlives the token that created it.
        session_max_s: u64 = 3_600_u64 => within(10, 86_400);
        /// Grants a subject and scopes to client certificates, which then need no token.
        binding: Tables<AuthBinding> = Tables::default() => within(0, 1_024);
    }
}

section! {
    /// The subject and scopes of matching client certificates.
    pub struct AuthBinding {
        /// The certificate's SPIFFE id: `spiffe://`, this mesh's id, and a path. A path segment of `*` matches any one
        /// segment.
        spiffe: String = "spiffe://mesh-1/client/ops" => required().within(10, 512);
        /// The principal's name in the audit trail and in approvals. If empty, the SPIFFE id is used.
        subject: String = "" => within(0, 256);
        /// The granted scopes: `mesh.read`, `mesh.observe`, `mesh.operate` or `mesh.admin`. Peers
        /// (`spiffe://<mesh>/peer/*`) can also have `mesh.peer`, and services (`spiffe://<mesh>/service/*`)
        /// `mesh.join`.
        scopes: Texts = Texts::from(&["mesh.read"][..]) => required().within(1, 5);
    }
}
