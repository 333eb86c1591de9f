//! Maps the claims of a verified token to a subject and scopes.

use std::collections::BTreeMap;

use api_https::oidc::credential::{claim as lookup, signed_in_s};
use serde_json::Value;
use statemachine::MeshId;

use super::config::{KUBERNETES_PREFIX, ProviderConfig, ProviderGrant};
use crate::{
    Error,
    auth::{
        Principal, Proof,
        grant::Grant,
        token::{Lifetime, SERVICE_ACCOUNT, check_subject},
        unauthenticated,
    },
};

const UNVERIFIED: &str = "the token's e-mail address is not verified";

/// Returns the principal of a provider's token.
///
/// # Errors
/// The token has no usable subject, or no grant matches.
pub(super) fn principal(
    mesh: &MeshId,
    config: &ProviderConfig,
    foreign_prefixes: &[String],
    claims: &Value,
    lifetime: Lifetime,
) -> Result<Principal, Error> {
    let name = name(config, claims)?;
    let own_part = name.strip_prefix(SERVICE_ACCOUNT).filter(|_| config.kubernetes);
    let subject = format!("{}{}", config.prefix(), own_part.unwrap_or(&name));
    check_subject(&subject)?;
    let reserved = std::iter::once("spiffe:").chain((!config.kubernetes).then_some(KUBERNETES_PREFIX));
    let mut taken = reserved.chain(foreign_prefixes.iter().map(String::as_str));
    if let Some(prefix) = taken.find(|prefix| subject.starts_with(prefix)) {
        let detail = format!("subjects that start with `{prefix}` belong to another issuer");
        return Err(unauthenticated(detail).hint("an administrator can give this provider its own `subject_prefix`"));
    }

    let grants = Vec::from_iter(
        config
            .grants
            .iter()
            .filter(|grant| is_granted(config, grant, claims, &name)),
    );
    if grants.is_empty() {
        return Err(no_grant_error(config, claims, &name));
    }
    let mut services = grants
        .iter()
        .map(|grant| &grant.service)
        .filter(|service| !service.is_empty());
    let service = services.next();
    if services.any(|other| Some(other) != service) {
        return Err(unauthenticated(format!("`{name}` is granted two services"))
            .hint("an administrator has to narrow the patterns of their grants"));
    }
    let subject = service.map_or(subject, |service| format!("spiffe://{mesh}/service/{service}"));
    let words = BTreeMap::from_iter(
        grants
            .iter()
            .flat_map(|grant| grant.words().map(move |word| (word, grant))),
    );
    let grant = Grant::resolve(mesh, &subject, words.keys().copied()).map_err(unauthenticated)?;

    // A refresh renews `iat`. So a person's token is as old as its sign-in, and every revocation covers an undated one.
    let is_sign_in = config.offers_sign_in() && service.is_none();
    let issued_s = match signed_in_s(claims) {
        None if is_sign_in => None,
        signed_in_s => lifetime.issued_s.into_iter().chain(signed_in_s).min(),
    };
    let principal = grant.into_principal(subject, Proof::Jwt, issued_s, Some(lifetime.end_s));
    let needed = words.iter().filter(|(word, _)| principal.depends_on(word));
    Ok(Principal {
        rules: needed.map(|(word, grant)| config.rule_id(grant, word)).collect(),
        is_sign_in,
        ..principal
    })
}

fn is_granted(config: &ProviderConfig, grant: &ProviderGrant, claims: &Value, name: &str) -> bool {
    let has_email =
        |pattern: &str| verified_email(claims).is_some_and(|email| matches(&pattern.to_ascii_lowercase(), &email));
    let has_subject = match grant.subject.as_str() {
        "" => true,
        pattern if !config.kubernetes && config.subject_claim == "email" => has_email(pattern),
        pattern => matches(pattern, name),
    };
    has_subject
        && match grant.claim.as_str() {
            "" => true,
            "email" => has_email(&grant.value),
            claim => has_value(lookup(claims, claim), &grant.value),
        }
}

/// Returns the caller's name at the provider.
fn name(config: &ProviderConfig, claims: &Value) -> Result<String, Error> {
    let claim = if config.kubernetes {
        "sub"
    } else {
        &config.subject_claim
    };
    let Some(name) = lookup(claims, claim).as_str().filter(|name| !name.is_empty()) else {
        return Err(unauthenticated(format!("the token has no `{claim}` claim"))
            .hint("have the provider put that claim into ID tokens, or change `subject_claim`"));
    };
    if claim != "email" {
        return Ok(name.to_owned());
    }
    verified_email(claims).ok_or_else(|| {
        unauthenticated(UNVERIFIED)
            .hint("verify the address at the provider; if it never sends `email_verified`, use another `subject_claim`")
    })
}

/// Returns the address in lower case, because other capitals must not make a second person.
fn verified_email(claims: &Value) -> Option<String> {
    let email = claims["email"]
        .as_str()
        .filter(|_| has_value(&claims["email_verified"], "true"));
    email.map(str::to_ascii_lowercase)
}

fn has_value(claim: &Value, pattern: &str) -> bool {
    match claim {
        Value::String(text) => matches(pattern, text),
        Value::Bool(_) | Value::Number(_) => matches(pattern, &claim.to_string()),
        Value::Array(items) => items.iter().any(|item| has_value(item, pattern)),
        // Providers write a group as `{"name": "sre"}`, and roles as `{"sre": {…}}`.
        Value::Object(members) => members.iter().any(|(key, value)| match value {
            Value::String(name) => key == "name" && matches(pattern, name),
            _ => value.is_object() && matches(pattern, key),
        }),
        Value::Null => false,
    }
}

/// Returns true if the whole text matches a pattern, in which `*` stands for any characters.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = text.strip_prefix(first).and_then(|text| text.strip_suffix(last));
    inner
        .and_then(|inner| {
            middle
                .split('*')
                .try_fold(inner, |left, part| Some(left.split_once(part)?.1))
        })
        .is_some()
}

fn no_grant_error(config: &ProviderConfig, claims: &Value, name: &str) -> Error {
    let mut wanted = config.grants.iter().map(|grant| grant.claim.as_str());
    let cause = match wanted.find(|claim| !claim.is_empty() && lookup(claims, claim).is_null()) {
        // Entra ID sends a link instead of more than 200 groups.
        Some(claim) if claims["_claim_names"].get(claim).is_some() => {
            format!("; the provider left out `{claim}` because it has too many values")
        }
        Some(claim) => format!("; the token has no `{claim}` claim"),
        None if verified_email(claims).is_none() && config.grants.iter().any(|grant| grant.claim == "email") => {
            format!("; {UNVERIFIED}")
        }
        None => String::new(),
    };
    unauthenticated(format!("`{name}` has no grant in this mesh{cause}")).hint(format!(
        "an administrator can add a `grant` to the `[[auth.provider]]` for {}",
        config.name()
    ))
}
