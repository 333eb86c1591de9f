//! The keys of a namespace in a file. Each has one value, except for the lists of request rules.

use std::{collections::BTreeMap, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{self, MapAccess, SeqAccess, Visitor},
};
use serde_saphyr::Spanned;
use statemachine_rules::requests::NONE;

/// The keys whose value is a list.
pub const LIST_KEYS: [&str; 3] = ["key", "reads", "streams"];
/// Joins the items of a list into one value. No valid rule contains it.
pub const SEPARATOR: &str = ", ";

/// Returns the items of a list's value.
pub fn items(value: &str) -> Vec<String> {
    if value.is_empty() || value == NONE {
        return Vec::new();
    }
    value.split(SEPARATOR).map(str::to_owned).collect()
}

/// The values of one namespace, by key.
pub struct Keys(pub BTreeMap<String, Spanned<String>>);

impl<'de> Deserialize<'de> for Keys {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_map(KeysVisitor)
    }
}

struct KeysVisitor;

impl<'de> Visitor<'de> for KeysVisitor {
    type Value = Keys;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a map")
    }

    /// The key decides the type. If the value did, YAML would turn the region `no` into a boolean.
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Keys, A::Error> {
        let mut keys = BTreeMap::new();
        while let Some(key) = map.next_key::<String>()? {
            let value = if LIST_KEYS.contains(&key.as_str()) {
                let list: Spanned<List> = map.next_value()?;
                Spanned::new(list.value.0, list.referenced, list.defined)
            } else {
                map.next_value()?
            };
            keys.insert(key, value);
        }
        Ok(Keys(keys))
    }
}

/// One rule or a list of rules, joined by [`SEPARATOR`].
struct List(String);

impl<'de> Deserialize<'de> for List {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_any(ListVisitor)
    }
}

struct ListVisitor;

impl<'de> Visitor<'de> for ListVisitor {
    type Value = List;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a rule, a list of rules, or []")
    }

    fn visit_str<E: de::Error>(self, rule: &str) -> Result<List, E> {
        Ok(List(rule.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<List, A::Error> {
        let mut rules = Vec::<String>::new();
        while let Some(rule) = list.next_element()? {
            rules.push(rule);
        }
        Ok(List(rules.join(SEPARATOR)))
    }
}
