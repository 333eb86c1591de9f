//! Merges the file and the environment into one set of sections and keys, and tracks the source of each value.

use std::collections::BTreeMap;
use std::ops::Range;

use toml::de::{DeTable, DeValue};

use super::settings::{Rule, Setting};
use super::value::describe_type;

/// Environment variables of this form override a key: `MESHKIT_<SECTION>__<KEY>`.
pub const ENV_PREFIX: &str = "MESHKIT_";

/// The source location of a key or value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A range of bytes of the file.
    File(Range<usize>),
    /// An environment variable.
    Env(String),
    /// No location: the key belongs to a section that the file does not have.
    Unknown,
}

impl Location {
    /// Returns the location of a part of this value: `span` in a file, otherwise this location.
    pub fn with_span(&self, span: Range<usize>) -> Self {
        match self {
            Self::File(_) => Self::File(span),
            Self::Env(name) => Self::Env(name.clone()),
            Self::Unknown => Self::Unknown,
        }
    }
}

/// One configuration error.
#[derive(Clone, Debug)]
pub struct Problem {
    /// The location of the error.
    pub place: Location,
    /// The error message.
    pub message: String,
    /// A hint for fixing it.
    pub help: Option<String>,
}

/// The errors found so far. They are all reported together.
#[derive(Debug, Default)]
pub struct Problems(pub Vec<Problem>);

impl Problems {
    /// Records an error.
    pub fn add(&mut self, place: &Location, message: impl Into<String>, help: Option<String>) {
        self.0.push(Problem {
            place: place.clone(),
            message: message.into(),
            help,
        });
    }
}

/// A value with its source location.
#[derive(Debug)]
pub struct LocatedValue<'d> {
    /// The value as parsed.
    pub value: &'d DeValue<'d>,
    /// Its location.
    pub place: Location,
}

impl LocatedValue<'_> {
    /// Returns the name that error messages use for an element of this value.
    pub fn element_name(&self) -> &'static str {
        "this entry"
    }
}

/// The keys given for one section or one element of an array of tables.
#[derive(Debug)]
pub struct Entries<'d> {
    /// The section's name, for messages.
    name: String,
    /// The location of the section's header.
    place: Location,
    keys: BTreeMap<String, (Location, LocatedValue<'d>)>,
}

impl<'d> Entries<'d> {
    /// Returns the entries of a table in the file.
    pub fn from_table(name: &str, table: &'d DeTable<'d>, place: Location) -> Self {
        let keys = table.iter().map(|(key, value)| {
            let located = LocatedValue {
                value: value.get_ref(),
                place: place.with_span(value.span()),
            };
            (key.get_ref().to_string(), (place.with_span(key.span()), located))
        });
        Self {
            name: name.to_owned(),
            keys: keys.collect(),
            place,
        }
    }

    /// Returns the empty entries of a section that the file does not have.
    pub fn absent(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            place: Location::Unknown,
            keys: BTreeMap::new(),
        }
    }

    fn set(&mut self, key: String, place: Location, value: &'d DeValue<'d>) {
        let located = LocatedValue {
            value,
            place: place.clone(),
        };
        self.keys.insert(key, (place, located));
    }

    /// Records an error for every key that is not in `known`, and suggests the nearest known key.
    pub fn refuse_unknown(&self, known: &[&str], problems: &mut Problems) {
        for (key, (place, _)) in &self.keys {
            if !known.contains(&key.as_str()) {
                let help = nearest(key, known).map_or_else(
                    || format!("known keys: {}", known.join(", ")),
                    |near| format!("did you mean `{near}`?"),
                );
                problems.add(place, format!("unknown key `{key}` in {}", self.name), Some(help));
            }
        }
    }

    /// Reads one key. Returns `None` if it is absent or invalid. Records an error if it is invalid, or required and
    /// absent.
    pub fn read<T: Setting>(&self, key: &str, rule: &Rule, problems: &mut Problems) -> Option<T> {
        let Some((_, located)) = self.keys.get(key) else {
            if rule.required {
                problems.add(&self.place, format!("`{key}` is missing from {}", self.name), None);
            }
            return None;
        };
        match T::read(located, &rule.for_key(key), problems) {
            Ok(value) => Some(value),
            Err(message) => {
                problems.add(&located.place, format!("`{key}`: {message}"), None);
                None
            }
        }
    }

    /// Returns the location of a key, or of its section if the key is absent.
    pub fn location_of(&self, key: &str) -> Location {
        self.keys
            .get(key)
            .map_or_else(|| self.place.clone(), |(_, located)| located.place.clone())
    }
}

/// One environment variable that names a key.
#[derive(Debug)]
struct Variable {
    section: String,
    key: String,
    name: String,
    text: String,
}

/// The environment's overrides.
#[derive(Debug, Default)]
pub struct Overrides(Vec<Variable>);

/// The overrides with their parsed values.
#[derive(Debug)]
pub struct Values<'o>(Vec<(&'o Variable, DeValue<'o>)>);

impl Overrides {
    /// Collects every variable named `MESHKIT_<SECTION>__<KEY>`.
    pub fn parse(environment: impl IntoIterator<Item = (String, String)>) -> Self {
        let mut variables: Vec<_> = environment
            .into_iter()
            .filter_map(|(name, text)| {
                let (section, key) = name.strip_prefix(ENV_PREFIX)?.split_once("__")?;
                let (section, key) = (section.to_ascii_lowercase(), key.to_ascii_lowercase());
                Some(Variable {
                    section,
                    key,
                    name,
                    text,
                })
            })
            .collect();
        variables.sort_by(|a, b| a.name.cmp(&b.name));
        Self(variables)
    }

    /// Parses the values. Only a quoted string or a list is TOML. Other text is a string, which the key's type reads.
    pub fn values(&self) -> Values<'_> {
        Values(
            self.0
                .iter()
                .map(|variable| (variable, parse_value(&variable.text)))
                .collect(),
        )
    }
}

fn parse_value(text: &str) -> DeValue<'_> {
    match DeValue::parse(text).map(toml::Spanned::into_inner) {
        Ok(value @ (DeValue::String(_) | DeValue::Array(_))) => value,
        Ok(_) | Err(_) => DeValue::String(text.into()),
    }
}

/// All keys from the file and the environment, by section.
#[derive(Debug)]
pub struct Document<'d> {
    sections: BTreeMap<String, Entries<'d>>,
}

impl<'d> Document<'d> {
    /// Merges the file's table with the overrides. Reports unknown sections.
    pub fn new(table: &'d DeTable<'d>, overrides: &'d Values<'d>, known: &[&str], problems: &mut Problems) -> Self {
        let mut sections: BTreeMap<String, Entries<'d>> = BTreeMap::new();
        for (name, value) in table {
            let place = Location::File(name.span());
            let section = name.get_ref().as_ref();
            if !known.contains(&section) {
                let help = nearest(section, known).map_or_else(
                    || format!("known sections: {}", known.join(", ")),
                    |near| format!("did you mean `[{near}]`?"),
                );
                problems.add(&place, format!("unknown section `[{section}]`"), Some(help));
                continue;
            }
            match value.get_ref() {
                DeValue::Table(table) => {
                    let entries = Entries::from_table(&format!("[{section}]"), table, place);
                    sections.insert(section.to_owned(), entries);
                }
                other => problems.add(
                    &place,
                    format!("`{section}` must be a section, not {}", describe_type(other)),
                    None,
                ),
            }
        }
        for (variable, value) in &overrides.0 {
            let Variable {
                section,
                key,
                name,
                text: _,
            } = variable;
            let place = Location::Env(name.clone());
            if !known.contains(&section.as_str()) {
                let help = nearest(section, known).map(|near| format!("did you mean section `{near}`?"));
                problems.add(&place, format!("{section:?} is not a configuration section"), help);
                continue;
            }
            sections
                .entry(section.clone())
                .or_insert_with(|| Entries::absent(&format!("[{section}]")))
                .set(key.clone(), place, value);
        }
        Self { sections }
    }

    /// Returns the location of `key` in each element of an array of tables, or of the element if it lacks the key.
    pub fn element_locations(&self, section: &str, array: &str, key: &str) -> Vec<Location> {
        let located = self.sections.get(section).and_then(|entries| entries.keys.get(array));
        let Some((_, LocatedValue { value, place })) = located else {
            return Vec::new();
        };
        let DeValue::Array(elements) = value else {
            return Vec::new();
        };
        let of_element = |element: &toml::Spanned<DeValue<'d>>| match element.get_ref() {
            DeValue::Table(table) => {
                let entry = table.iter().find(|(name, _)| name.get_ref() == key);
                place.with_span(entry.map_or_else(|| element.span(), |(_, value)| value.span()))
            }
            _ => place.with_span(element.span()),
        };
        elements.iter().map(of_element).collect()
    }

    /// Removes and returns the entries of a section. They are empty if the section is absent.
    pub fn take(&mut self, name: &str) -> Entries<'d> {
        self.sections
            .remove(name)
            .unwrap_or_else(|| Entries::absent(&format!("[{name}]")))
    }
}

/// Returns the known word that was probably meant, if any. It differs in few letters, or contains all parts of `word`.
pub fn nearest<'k>(word: &str, known: &[&'k str]) -> Option<&'k str> {
    let word = &word.to_ascii_lowercase();
    let allowed = (word.chars().count() / 3).max(2);
    let shortened = |candidate: &str| {
        let words: Vec<_> = candidate.split('_').collect();
        word.split('_').all(|part| words.contains(&part))
    };
    known
        .iter()
        .map(|&candidate| (edit_distance(word, candidate), candidate))
        .filter(|&(distance, candidate)| distance <= allowed || shortened(candidate))
        .min_by_key(|&(distance, _)| distance)
        .map(|(_, candidate)| candidate)
}

/// Levenshtein's edit distance over characters.
fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, from) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, &to) in b.iter().enumerate() {
            let substituted = diagonal + usize::from(from != to);
            diagonal = row[j + 1];
            row[j + 1] = substituted.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[b.len()]
}
