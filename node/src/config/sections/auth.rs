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
        /// ES256 for P-256, EdDSA for Ed25519, RS256 to PS512 for RSA.
        key_files: Paths = Paths::default() => within(0, 64);
        /// Maximum duration of a browser session. A session never outlives its token, unless that is a person's
        /// token from a provider.
        session_max_s: u64 = 3_600_u64 => within(10, 86_400);
        /// Grants a subject and scopes to client certificates, which then need no token.
        binding: Tables<AuthBinding> = Tables::default() => within(0, 1_024);
        /// External token issuers: OpenID Connect providers and Kubernetes. The node contacts only these.
        provider: Tables<AuthProvider> = Tables::default() => within(0, 16);
    }
}

impl Auth {
    /// Returns the files that the section names.
    pub fn paths_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let providers = self.provider.0.iter_mut().flat_map(|provider| {
            [
                &mut provider.ca_file,
                &mut provider.jwks_file,
                &mut provider.client_secret_file,
            ]
        });
        providers
            .chain([&mut self.jwks_file])
            .flatten()
            .chain(&mut self.key_files.0)
    }
}

section! {
    /// An external token issuer.
    pub struct AuthProvider {
        /// If true, the tokens are those of Kubernetes ServiceAccounts, and their audience is the mesh's id. Without
        /// `issuer`, they come from the cluster that the node runs in.
        kubernetes: bool = false;
        /// The issuer's HTTPS URL, exactly as in the `iss` claim.
        issuer: String = "" => within(0, 512);
        /// The id of the application that is registered with the provider. Tokens must have it as their audience.
        client_id: String = "" => within(0, 256);
        /// The id of a second application for `mesh login`. Tokens may have this audience too.
        cli_client_id: Option<String> = None => within(1, 256);
        /// Other applications whose tokens are accepted if they have one of these audiences, by their `azp` claim.
        allowed_clients: Texts = Texts::default() => within(0, 1_024);
        /// A file with the secret of `client_id`, if the provider requires one for the console's sign-in.
        client_secret_file: Option<PathBuf> = None;
        /// The CAs of the provider's HTTPS certificate. By default, those of the system.
        ca_file: Option<PathBuf> = None;
        /// A JWKS file with the provider's keys. The node then fetches none.
        jwks_file: Option<PathBuf> = None;
        /// The claim that names a person. `email` counts only if `email_verified` is true.
        subject_claim: String = "email" => within(1, 256);
        /// The text before each subject of this provider. No two providers may have the same. For Kubernetes, the
        /// default is `kubernetes:`.
        subject_prefix: String = "" => within(0, 64);
        /// The OAuth scopes that a sign-in asks for. An empty list turns sign-in off.
        login_scopes: Texts = Texts::from(&["openid", "email", "profile", "offline_access"][..]) => within(0, 32);
        /// The rights of matching tokens. A token gets those of all grants that match, and is refused if none does.
        grant: Tables<AuthGrant> = Tables::default() => within(0, 10_000);
    }
}

section! {
    /// The rights of the tokens that match `subject`, or `claim` and `value`, or all three.
    /// In `subject` and `value`, `*` stands for any characters.
    pub struct AuthGrant {
        /// The value of the subject claim, such as `ann@example.com` or `system:serviceaccount:shop:orders`.
        subject: String = "" => within(0, 256);
        /// The name of a claim, such as `groups`. Dots separate nested names, as in `realm_access.roles`.
        claim: String = "" => within(0, 256);
        /// The text that the claim has or lists.
        value: String = "" => within(0, 512);
        /// The granted scopes, such as `mesh.read` or `mesh.operate:service/orders`.
        scopes: Texts = Texts::default() => within(0, 64);
        /// The service that the subject may join. The caller's name is then `spiffe://<mesh>/service/<service>`.
        service: String = "" => within(0, 256);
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
        /// `mesh.join`. A scope can be limited, as in `mesh.operate:service/orders`.
        scopes: Texts = Texts::from(&["mesh.read"][..]) => required().within(1, 64);
    }
}
