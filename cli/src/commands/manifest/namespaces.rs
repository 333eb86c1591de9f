//! The section `namespaces`. Its keys are the flags of `mesh namespaces create`, in camel case.

use std::{collections::BTreeMap, error::Error as _, time::Duration};

use api_client::Client;
use clap::{
    Args as _, FromArgMatches as _,
    error::{ContextKind, ErrorKind},
};
use proto::v1::{
    self, CreateNamespaceRequest, Namespace, RequestRules,
    namespace::{HandOff, Ownership, Phase, Strategy},
};

use super::{
    Fields, InputArgs, Request, Step,
    input::{Entry, Mistakes, Section},
    keys::{self, Keys, LIST_KEYS, SEPARATOR},
};
use crate::{commands::namespaces::spec::SpecArgs, failure::Failure, listing};

const FIXED_KEYS: [&str; 4] = ["service", "shards", "cutBits", "ownership"];
/// The keys that a reshape changes. All others belong to the policy.
const SHAPE_KEYS: [&str; 4] = ["replicas", "strategy", "region", "selector"];

/// Returns the namespaces, without those that are being deleted.
pub async fn read(client: &Client) -> Result<BTreeMap<String, Namespace>, Failure> {
    let list = |limit, cursor| {
        client.list_namespaces(v1::ListNamespacesRequest {
            limit,
            cursor,
            ..Default::default()
        })
    };
    let mut all = BTreeMap::new();
    listing::for_each_page(list, |page| {
        all.extend(page.items.into_iter().map(|one| (one.id.clone(), one)))
    })
    .await?;
    all.retain(|_, namespace| namespace.phase() != Phase::Deleting);
    Ok(all)
}

/// Returns each key with its value, and its default.
fn table(namespace: &Namespace) -> [(&'static str, Option<String>, &'static str); 25] {
    let (policy, elastic) = (
        namespace.policy.unwrap_or_default(),
        namespace.elastic.unwrap_or_default(),
    );
    let rules = namespace.rebalance.clone().unwrap_or_default();
    let requests = namespace.requests.clone().unwrap_or_default();
    let number = |value: Option<u32>| value.map(|value| value.to_string());
    let percent = |value: Option<u32>| value.map(|value| format!("{value}%"));
    let word = |is_set: bool, word: &str| is_set.then(|| word.to_ascii_lowercase());
    let duration =
        |value: Option<prost_types::Duration>| Duration::try_from(value?).ok().map(api_client::duration::format);
    let share = |permille: u32| format!("{}%", f64::from(permille) / 10.0);
    let strategy = namespace.strategy();
    [
        ("service", Some(namespace.service.clone()), ""),
        ("shards", number(Some(namespace.shards)), "0"),
        ("cutBits", number(Some(elastic.cut_bits).filter(|bits| *bits > 0)), "64"),
        (
            "ownership",
            word(namespace.ownership() == Ownership::Affinity, "affinity"),
            "",
        ),
        ("lease", duration(namespace.lease), ""),
        ("replicas", number(Some(namespace.replicas)), "0"),
        (
            "strategy",
            word(strategy != Strategy::Unspecified, strategy.as_str_name()),
            "rendezvous",
        ),
        ("region", Some(namespace.region.clone()), ""),
        ("selector", Some(namespace.selector.clone()), ""),
        ("key", Some(requests.keys.join(SEPARATOR)), ""),
        ("reads", Some(requests.reads.join(SEPARATOR)), ""),
        ("streams", Some(requests.streams.join(SEPARATOR)), ""),
        ("readersMax", number(Some(elastic.readers_max)), "0"),
        ("handOff", word(policy.hand_off() == HandOff::Overlap, "overlap"), ""),
        ("movesMax", number(policy.moves_max), "16"),
        ("step", duration(policy.step), "1m"),
        ("maxMoved", policy.moved_permille_max.map(share), "10%"),
        ("rebalance", word(rules.enabled == Some(false), "off"), ""),
        ("trigger", percent(rules.trigger), ""),
        ("band", percent(rules.band), ""),
        ("planMoves", number(rules.plan_moves), ""),
        ("approvals", Some(rules.approvals), "none"),
        ("shardRest", duration(rules.shard_rest), "1h"),
        ("healthyCopiesMin", number(rules.healthy_copies_min), "1"),
        ("window", Some(rules.window), "always"),
    ]
}

/// Returns the values that differ from their defaults.
pub fn fields(namespace: &Namespace) -> Fields {
    let changed = table(namespace).into_iter().filter_map(|(key, value, default)| {
        Some((
            key.to_owned(),
            value.filter(|value| !value.is_empty() && value != default)?,
        ))
    });
    changed.collect()
}

fn requested_fields(request: CreateNamespaceRequest) -> Fields {
    let CreateNamespaceRequest {
        strategy,
        region,
        selector,
        shards,
        replicas,
        policy,
        rebalance,
        service,
        ownership,
        elastic,
        requests,
        lease,
        ..
    } = request;
    fields(&Namespace {
        strategy,
        region,
        selector,
        shards,
        replicas,
        policy,
        rebalance,
        service,
        ownership,
        elastic,
        requests,
        lease,
        ..Namespace::default()
    })
}

fn flag(key: &str) -> String {
    key.chars().fold("--".to_owned(), |mut flag, letter| {
        flag.extend(letter.is_ascii_uppercase().then_some('-'));
        flag.push(letter.to_ascii_lowercase());
        flag
    })
}

/// Parses a namespace's values as flags. An error has the key, which may be empty, and the reason.
fn parse(parser: &mut clap::Command, id: &str, values: &Fields) -> Result<CreateNamespaceRequest, (String, String)> {
    let known = table(&Namespace::default()).map(|(key, ..)| key);
    if let Some(key) = values.keys().find(|key| !known.contains(&key.as_str())) {
        return Err((
            key.clone(),
            format!("there is no key `{key}`; the keys are {}", known.join(", ")),
        ));
    }
    if !values.contains_key("service") && !values.contains_key("shards") {
        return Err((String::new(), "it needs `service` or `shards`".to_owned()));
    }
    // The lists bypass the parser, for which a value of `--key` may name a file.
    let single = values.iter().filter(|(key, _)| !LIST_KEYS.contains(&key.as_str()));
    let flags = single.map(|(key, value)| match (key.as_str(), value.as_str()) {
        // Tools for YAML 1.1, such as Helm, turn these words into booleans.
        ("rebalance", "true") => "--rebalance=on".to_owned(),
        ("rebalance", "false") => "--rebalance=off".to_owned(),
        _ => format!("{}={value}", flag(key)),
    });
    let spec = parser
        .try_get_matches_from_mut(flags)
        .and_then(|matches| SpecArgs::from_arg_matches(&matches));
    let request = spec.map(|spec| CreateNamespaceRequest {
        requests: request_rules(values),
        ..spec.request(id)
    });
    request.map_err(|error| {
        let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
        let named = context(ContextKind::InvalidArg);
        let key = known
            .into_iter()
            .find(|key| named.split(' ').next() == Some(&flag(key)))
            .unwrap_or_default();
        let why = match error.source() {
            Some(cause) => cause.to_string(),
            None if error.kind() == ErrorKind::ArgumentConflict => {
                "it is only for a namespace without `shards`".to_owned()
            }
            None => format!("write one of {}", context(ContextKind::ValidValue)),
        };
        (key.to_owned(), format!("cannot use `{key}`: {why}"))
    })
}

/// Returns the request rules among a namespace's values; `None` if all lists are empty.
fn request_rules(values: &Fields) -> Option<RequestRules> {
    let [keys, reads, streams] = LIST_KEYS.map(|key| values.get(key).map_or_else(Vec::new, |value| keys::items(value)));
    let rules = RequestRules { keys, reads, streams };
    (rules != RequestRules::default()).then_some(rules)
}

/// Returns the present values that stay if a file omits them.
///
/// The request rules always stay. Agents without flags depend on them, and a file may be older than the rules.
fn kept_fields(current: Option<&Namespace>, args: &InputArgs) -> Fields {
    let mut kept = current.map(fields).unwrap_or_default();
    kept.retain(|key, _| args.keep_omitted || LIST_KEYS.contains(&key.as_str()));
    kept
}

pub(super) fn plan(
    current: &BTreeMap<String, Namespace>,
    wanted: &Section<Keys>,
    args: &InputArgs,
    mistakes: &mut Mistakes,
) -> Vec<Step> {
    let mut parser = SpecArgs::augment_args(clap::Command::new("namespace").no_binary_name(true));
    let (mut steps, none) = (Vec::new(), Fields::new());
    for (id, entry) in wanted {
        let (current, places) = (current.get(id), places(entry));
        let mut values = kept_fields(current, args);
        values.extend(
            entry
                .value
                .0
                .iter()
                .map(|(key, found)| (key.clone(), found.value.clone())),
        );
        let request = parse(&mut parser, id, &values).map(|request| CreateNamespaceRequest {
            confirm: args.confirmation(id),
            ..request
        });
        let planned = request.and_then(|request| match current {
            Some(current) => changes(current, request, &places),
            None => Ok([
                Step::new(
                    Request::Create(request.clone()),
                    "",
                    &none,
                    &requested_fields(request),
                    &places,
                ),
                None,
            ]),
        });
        match planned {
            Ok(planned) => steps.extend(planned.into_iter().flatten()),
            Err((key, why)) => mistakes.add(
                places.get(&key).unwrap_or(&entry.place()),
                format!("namespace/{id}: {why}"),
            ),
        }
    }
    for (id, namespace) in current.iter().filter(|(id, _)| args.prune && !wanted.contains_key(*id)) {
        let confirm = args.confirmation(id);
        let request = Request::Delete(v1::DeleteNamespaceRequest {
            force: !confirm.is_empty(),
            confirm,
            id: id.clone(),
            ..Default::default()
        });
        steps.extend(Step::new(request, &namespace.etag, &fields(namespace), &none, &none));
    }
    steps
}

fn places(entry: &Entry<Keys>) -> Fields {
    let keys = entry
        .value
        .0
        .iter()
        .map(|(key, found)| (key.clone(), entry.place_of(found)));
    keys.chain([(String::new(), entry.place())]).collect()
}

/// Returns the change of the policy, and then the reshape, which that policy limits.
fn changes(
    current: &Namespace,
    wanted: CreateNamespaceRequest,
    places: &Fields,
) -> Result<[Option<Step>; 2], (String, String)> {
    let (before, after) = (fields(current), requested_fields(wanted.clone()));
    if let Some(key) = FIXED_KEYS.into_iter().find(|key| before.get(*key) != after.get(*key)) {
        let [from, to] = [&before, &after].map(|fields| fields.get(key).map_or("unset", String::as_str));
        return Err((
            key.to_owned(),
            format!("`{key}` cannot change from {from} to {to}: it is fixed when a namespace is created"),
        ));
    }
    let combine = |shape: &Fields, policy: &Fields| {
        let is_shape = |key: &String| SHAPE_KEYS.contains(&key.as_str());
        let shape = shape.clone().into_iter().filter(|(key, _)| is_shape(key));
        Fields::from_iter(shape.chain(policy.clone().into_iter().filter(|(key, _)| !is_shape(key))))
    };
    let has_new_rules = LIST_KEYS.iter().any(|key| before.get(*key) != after.get(*key));
    let policy = v1::SetNamespacePolicyRequest {
        id: wanted.id.clone(),
        policy: Some(wanted.policy.unwrap_or_default()),
        rebalance: Some(wanted.rebalance.clone().unwrap_or_default()),
        requests: has_new_rules.then(|| wanted.requests.clone().unwrap_or_default()),
        lease: (wanted.lease != current.lease).then(|| wanted.lease.unwrap_or_default()),
        confirm: wanted.confirm.clone(),
        readers_max: wanted.elastic.map(|elastic| elastic.readers_max),
        ..Default::default()
    };
    let reshape = v1::ReshapeNamespaceRequest {
        strategy: if wanted.strategy() == Strategy::Unspecified {
            Strategy::Rendezvous.into()
        } else {
            wanted.strategy
        },
        id: wanted.id,
        region: Some(wanted.region),
        selector: Some(wanted.selector),
        replicas: Some(wanted.replicas),
        moved_permille_max: wanted.policy.and_then(|policy| policy.moved_permille_max),
        ..Default::default()
    };
    Ok([
        Step::new(
            Request::Policy(policy),
            &current.etag,
            &before,
            &combine(&before, &after),
            places,
        ),
        Step::new(
            Request::Reshape(reshape),
            &current.etag,
            &before,
            &combine(&after, &before),
            places,
        ),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flag_of_a_namespace_has_a_key() {
        let parser = SpecArgs::augment_args(clap::Command::new("namespace"));
        let mut flags = Vec::from_iter(
            parser
                .get_arguments()
                .map(|arg| format!("--{}", arg.get_long().unwrap())),
        );
        let mut keys = table(&Namespace::default()).map(|(key, ..)| flag(key));
        flags.sort();
        keys.sort();
        assert_eq!(flags, keys);
    }
}
