//! A provider's configuration, and its rules.

use std::{
    collections::{BTreeSet, HashSet},
    path::PathBuf,
};

use secrecy::SecretString;
use statemachine::ServiceId;

use crate::auth::{grant::check_scope, rule_id::RuleId, token::SERVICE_ACCOUNT};

/// The default subject prefix of a Kubernetes issuer.
pub(super) const KUBERNETES_PREFIX: &str = "kubernetes:";

/// An external token issuer, with its files already read.
#[derive(Debug, Clone, Default)]
pub struct ProviderConfig {
    /// True if the tokens are those of Kubernetes ServiceAccounts.
    pub kubernetes: bool,
    /// The issuer's URL. It is empty for the Kubernetes cluster that the node runs in.
    pub issuer: String,
    /// The audience of people's tokens, and the console's client id.
    pub client_id: String,
    /// The client id of `mesh login`, if it is another.
    pub cli_client_id: Option<String>,
    /// Other applications that may obtain tokens for these audiences.
    pub allowed_clients: Vec<String>,
    /// The console's client secret.
    pub client_secret: Option<SecretString>,
    /// The CAs of the issuer's HTTPS certificate, in PEM. `None` uses those of the system.
    pub authorities: Option<Vec<u8>>,
    /// A JWKS file that replaces the fetched keys.
    pub jwks: Option<Vec<u8>>,
    /// The claim that names a person.
    pub subject_claim: String,
    /// The text before each subject of this provider.
    pub subject_prefix: String,
    /// The OAuth scopes of a sign-in. An empty list turns sign-in off.
    pub login_scopes: Vec<String>,
    /// The grants. A token gets the scopes of all that match.
    pub grants: Vec<ProviderGrant>,
    /// Allowed skew of the issuer's clock, in seconds.
    pub leeway_s: u64,
    /// The folder that keeps fetched keys across restarts.
    pub keys_dir: PathBuf,
}

/// The rights of matching tokens. An empty field is unset.
#[derive(Debug, Clone, Default)]
pub struct ProviderGrant {
    /// The value of the subject claim.
    pub subject: String,
    /// The name of a claim, with dots between nested names.
    pub claim: String,
    /// The value that the claim has or lists.
    pub value: String,
    /// The granted scopes.
    pub scopes: Vec<String>,
    /// The service that the subject joins.
    pub service: String,
}

impl ProviderGrant {
    /// Returns the scope words that it grants.
    pub(super) fn words(&self) -> impl Iterator<Item = &str> {
        let join = (!self.service.is_empty()).then_some("mesh.join");
        self.scopes.iter().map(String::as_str).chain(join)
    }
}

impl ProviderConfig {
    /// Returns the provider's name in messages.
    #[must_use]
    pub fn name(&self) -> &str {
        if self.issuer.is_empty() {
            "kubernetes"
        } else {
            &self.issuer
        }
    }

    pub(super) fn prefix(&self) -> &str {
        match self.subject_prefix.as_str() {
            "" if self.kubernetes => KUBERNETES_PREFIX,
            prefix => prefix,
        }
    }

    /// Returns true if people can sign in through this provider.
    pub(crate) fn offers_sign_in(&self) -> bool {
        !self.kubernetes && !self.login_scopes.is_empty()
    }

    /// Returns the names of the claims that decide a caller's subject and rights.
    pub(super) fn claim_names(&self) -> Vec<String> {
        let mut names = BTreeSet::from_iter(self.grants.iter().map(|grant| grant.claim.as_str()));
        names.insert(&self.subject_claim);
        names.extend(names.contains("email").then_some("email_verified"));
        names
            .into_iter()
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect()
    }

    /// Each scope of a grant is a rule of its own, so adding one ends no session.
    pub(super) fn rule_id(&self, grant: &ProviderGrant, word: &str) -> RuleId {
        RuleId::of(&[
            &self.issuer,
            &grant.subject,
            &grant.claim,
            &grant.value,
            &grant.service,
            word,
        ])
    }

    pub(in crate::auth) fn rule_ids(&self) -> impl Iterator<Item = RuleId> {
        self.grants
            .iter()
            .flat_map(move |grant| grant.words().map(move |word| self.rule_id(grant, word)))
    }

    /// Checks this provider, which is one of `all`.
    pub(super) fn check(&self, all: &[Self]) -> Result<(), String> {
        if self.issuer.is_empty() {
            if !self.kubernetes || self.authorities.is_some() || self.jwks.is_some() {
                return Err("`issuer` is missing: set it, or use only `kubernetes = true` in a pod".into());
            }
        } else {
            api_https::oidc::check_issuer(&self.issuer).map_err(|why| format!("cannot use `issuer`: {why}"))?;
        }
        if self.kubernetes && (!self.client_id.is_empty() || self.cli_client_id.is_some()) {
            return Err("remove the client id: the audience of a ServiceAccount token is the mesh id".into());
        }
        if !self.kubernetes && self.client_id.is_empty() {
            return Err("`client_id` is missing: set the id of the application that you registered there".into());
        }
        if all.iter().filter(|other| other.issuer == self.issuer).count() > 1 {
            return Err("the issuer is configured twice: put all its grants into one provider".into());
        }
        if all.iter().filter(|other| other.prefix() == self.prefix()).count() > 1 {
            return Err(
                "another provider can issue the same subjects: give all but one their own `subject_prefix`".into(),
            );
        }
        let mut joining = HashSet::new();
        for (grant, number) in self.grants.iter().zip(1..) {
            self.check_grant(grant)
                .map_err(|why| format!("grant {number}: {why}"))?;
            if !grant.service.is_empty() && !joining.insert(&grant.subject) {
                return Err(format!(
                    "grant {number}: its subject is granted two services: give each service its own subject"
                ));
            }
        }
        Ok(())
    }

    fn check_grant(&self, grant: &ProviderGrant) -> Result<(), String> {
        if grant.claim.is_empty() != grant.value.is_empty() || grant.subject.is_empty() && grant.claim.is_empty() {
            return Err("it needs a `subject`, or a `claim` with a `value`".into());
        }
        if [&grant.subject, &grant.value]
            .iter()
            .all(|pattern| pattern.trim_matches('*').is_empty())
        {
            return Err(
                "`*` alone would admit every account of the provider: write a pattern such as `*@example.com`".into(),
            );
        }
        if self.kubernetes && !grant.subject.is_empty() && !grant.subject.starts_with(SERVICE_ACCOUNT) {
            return Err(format!("write `subject` as {SERVICE_ACCOUNT}NAMESPACE:NAME"));
        }
        for scope in &grant.scopes {
            check_scope(scope)?;
            if matches!(scope.as_str(), "mesh.join" | "mesh.peer") {
                return Err(format!("cannot grant `{scope}` as a scope: write `service = \"NAME\"`"));
            }
        }
        match (grant.service.as_str(), grant.scopes.first()) {
            ("", None) => Err("it grants nothing: add `scopes` or `service`".into()),
            ("", Some(_)) => Ok(()),
            (service, Some(_)) => Err(format!(
                "`service` lets a workload join, and does not limit `scopes`: write a scope such as \
                 `mesh.operate:service/{service}`, or use two grants"
            )),
            (service, None) => {
                ServiceId::new(service).map_err(|error| format!("`service`: {error}"))?;
                // The service replaces the subject. If that depended on other claims, one person could have two.
                if !grant.claim.is_empty() {
                    return Err("a grant of `service` matches only by `subject`: remove `claim` and `value`".into());
                }
                Ok(())
            }
        }
    }
}
