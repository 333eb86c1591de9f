//! `k=v` and `k-` on the command line.

use std::collections::{BTreeMap, BTreeSet};

use api_client::selector::quote;

use crate::{app::App, failure::Failure, output::shell_quote};

/// Sets or removes one label or metadata entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// `k=v`
    Set(String, String),
    /// `k-`
    Remove(String),
}

/// Parses `k=v` or `k-`.
pub fn change(text: &str) -> Result<Change, String> {
    if let Ok((key, value)) = pair(text) {
        return Ok(Change::Set(key, value));
    }
    match text.strip_suffix('-') {
        Some(key) if !key.is_empty() && !key.contains('=') => Ok(Change::Remove(key.to_owned())),
        _ => Err("write KEY=VALUE to set or KEY- to remove".to_owned()),
    }
}

/// Parses `k=v`. The value may be empty and may hold further `=`.
pub fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write KEY=VALUE".to_owned()),
    }
}

/// Prints how to select each label whose value contains selector syntax: `team=web,db` is one value.
pub fn print_selector_hints(app: &mut App<'_>, labels: &BTreeMap<String, String>) {
    for (key, value) in labels {
        let quoted = quote(value);
        if quoted != *value {
            let selector = shell_quote(&format!("{key}={quoted}"));
            app.eprint_if_terminal(&format!(
                "the value of label {key} is {quoted}; select it with -l {selector}"
            ));
        }
    }
}

/// Collects pairs into a map. Rejects a duplicate key.
pub fn to_map(pairs: Vec<(String, String)>, kind: &str) -> Result<BTreeMap<String, String>, Failure> {
    let mut map = BTreeMap::new();
    for (key, value) in pairs {
        if map.insert(key.clone(), value).is_some() {
            return Err(Failure::usage(
                format!("{kind} `{key}` is given twice"),
                "give each key once",
            ));
        }
    }
    Ok(map)
}

/// Splits changes into entries to set and keys to remove.
pub fn split(changes: Vec<Change>, kind: &str) -> Result<(BTreeMap<String, String>, Vec<String>), Failure> {
    let mut set = Vec::new();
    let mut remove = BTreeSet::new();
    for change in changes {
        match change {
            Change::Set(key, value) => set.push((key, value)),
            Change::Remove(key) => drop(remove.insert(key)),
        }
    }
    let set = to_map(set, kind)?;
    if let Some(key) = remove.iter().find(|key| set.contains_key(*key)) {
        return Err(Failure::usage(
            format!("{kind} `{key}` is both set and removed"),
            "give each key once",
        ));
    }
    Ok((set, remove.into_iter().collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_and_removals() {
        assert_eq!(change("a=b"), Ok(Change::Set("a".into(), "b".into())));
        assert_eq!(change("a=b=c-"), Ok(Change::Set("a".into(), "b=c-".into())));
        assert_eq!(change("a="), Ok(Change::Set("a".into(), String::new())));
        assert_eq!(change("a-b-"), Ok(Change::Remove("a-b".into())));
        for bad in ["", "-", "a", "=b", "=-"] {
            assert!(change(bad).is_err(), "{bad}");
        }
        assert!(
            split(
                vec![Change::Set("a".into(), "1".into()), Change::Remove("a".into())],
                "label"
            )
            .is_err()
        );
        assert!(to_map(vec![("a".into(), "1".into()), ("a".into(), "2".into())], "label").is_err());
    }
}
