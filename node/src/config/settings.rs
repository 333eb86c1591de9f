//! The building blocks of a configuration section.
//!
//! `section!` declares a section once: its keys, their documentation, defaults and ranges. It
//! generates the Rust struct, its default, and a reader that rejects unknown keys. `config print-default` and
//! `docs/reference/node-keys.md` take their text from it.

use std::fmt;

use super::document::{Entries, LocatedValue, Problems};

/// The bounds of one key's value.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rule {
    /// True if the key has no default, so that a file without it is invalid.
    pub required: bool,
    /// Minimum and maximum value of a number, or length of a string or list.
    pub bounds: Option<(u64, u64)>,
    /// The unit of the number in milliseconds, if the key is a duration.
    pub unit_ms: Option<u64>,
}

impl Rule {
    /// Derives the time unit from the suffix of a key's name. A rate is not a duration.
    #[must_use]
    pub fn for_key(mut self, key: &str) -> Self {
        self.unit_ms = match key.rsplit_once('_') {
            Some((stem, _)) if stem.ends_with("_per") => None,
            Some((_, "ms")) => Some(1),
            Some((_, "s")) => Some(1_000),
            _ => None,
        };
        self
    }

    /// Limits a number, or the length of a string or list, to `min..=max`.
    #[must_use]
    pub const fn within(mut self, min: u64, max: u64) -> Self {
        self.bounds = Some((min, max));
        self
    }
}

/// Returns the rule for a required key.
pub const fn required() -> Rule {
    Rule {
        required: true,
        bounds: None,
        unit_ms: None,
    }
}

/// Returns a rule that limits a number, or the length of a string or list, to `min..=max`.
pub const fn within(min: u64, max: u64) -> Rule {
    Rule {
        required: false,
        bounds: Some((min, max)),
        unit_ms: None,
    }
}

/// The description of one key, for `print-default` and the reference page.
#[derive(Clone, Debug)]
pub struct Key {
    /// The key's name inside its section.
    pub name: &'static str,
    /// The name of its type: [`Setting::TYPE`].
    pub type_name: &'static str,
    /// Its documentation, one element per line.
    pub docs: &'static [&'static str],
    /// The default as TOML. For a required key, an example.
    pub default: String,
    /// Its bounds.
    pub rule: Rule,
    /// The keys of one element, if the value is an array of tables.
    pub elements: Option<Vec<Key>>,
}

/// A type that a key may have.
pub trait Setting: Sized {
    /// The name of the type in the reference page.
    const TYPE: &'static str;

    /// Parses the value. The error describes the expected value, without the key's name.
    fn read(found: &LocatedValue<'_>, rule: &Rule, problems: &mut Problems) -> Result<Self, String>;

    /// Returns the value as one line of TOML. Arrays of tables return an empty string and use
    /// [`Setting::show_elements`] instead.
    fn show(&self) -> String;

    /// For arrays of tables: each element's keys and values.
    fn show_elements(&self) -> Vec<Vec<(&'static str, String)>> {
        Vec::new()
    }

    /// For arrays of tables: the keys of one element.
    fn element_keys() -> Option<Vec<Key>> {
        None
    }

    /// Returns true if the value is omitted from the output, such as an unset optional value.
    fn is_absent(&self) -> bool {
        false
    }
}

/// Keys and their values as TOML.
pub type Values = Vec<(&'static str, String)>;

/// A section, or one element of an array of tables.
pub trait Section: Default {
    /// The section's documentation, one element per line.
    const DOCS: &'static [&'static str];

    /// Returns the keys in declaration order.
    fn keys() -> Vec<Key>;

    /// Reads the keys in `entries`. Records an error for each unknown or missing key.
    fn read(entries: &Entries<'_>, problems: &mut Problems) -> Self;

    /// Returns the keys and their values as TOML, without the absent ones.
    fn show(&self) -> Values;

    /// Returns each array of tables: its key, and each element's keys and values.
    fn show_arrays(&self) -> Vec<(&'static str, Vec<Values>)>;
}

/// Declares a section: `key: Type = default => rule;`, the rule being optional.
#[macro_export]
#[doc(hidden)]
macro_rules! section {
    (
        $(#[doc = $section_doc:literal])*
        pub struct $section:ident {
            $(
                $(#[doc = $doc:literal])*
                $key:ident : $ty:ty = $default:expr $(=> $rule:expr)? ;
            )*
        }
    ) => {
        $(#[doc = $section_doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $section {
            $(
                $(#[doc = $doc])*
                pub $key: $ty,
            )*
        }

        impl Default for $section {
            fn default() -> Self {
                Self { $($key: $default.into(),)* }
            }
        }

        impl $crate::config::settings::Section for $section {
            const DOCS: &'static [&'static str] = &[$($section_doc),*];

            fn keys() -> Vec<$crate::config::settings::Key> {
                let defaults = Self::default();
                vec![$(
                    $crate::config::settings::Key {
                        name: stringify!($key),
                        type_name: <$ty as $crate::config::settings::Setting>::TYPE,
                        docs: &[$($doc),*],
                        default: $crate::config::settings::Setting::show(&defaults.$key),
                        rule: $crate::section!(@rule $($rule)?),
                        elements: <$ty as $crate::config::settings::Setting>::element_keys(),
                    },
                )*]
            }

            fn read(
                entries: &$crate::config::document::Entries<'_>,
                problems: &mut $crate::config::document::Problems,
            ) -> Self {
                entries.refuse_unknown(&[$(stringify!($key)),*], problems);
                let mut section = Self::default();
                $(
                    let rule: $crate::config::settings::Rule = $crate::section!(@rule $($rule)?);
                    if let Some(value) = entries.read(stringify!($key), &rule, problems) {
                        section.$key = value;
                    }
                )*
                section
            }

            fn show(&self) -> Vec<(&'static str, String)> {
                let mut shown = Vec::new();
                $(
                    if !$crate::config::settings::Setting::is_absent(&self.$key) {
                        shown.push((stringify!($key), $crate::config::settings::Setting::show(&self.$key)));
                    }
                )*
                shown
            }

            fn show_arrays(&self) -> Vec<(&'static str, Vec<Vec<(&'static str, String)>>)> {
                let mut shown = Vec::new();
                $(
                    let elements = $crate::config::settings::Setting::show_elements(&self.$key);
                    if !elements.is_empty() {
                        shown.push((stringify!($key), elements));
                    }
                )*
                shown
            }
        }
    };
    (@rule) => { $crate::config::settings::Rule::default() };
    (@rule $rule:expr) => { $rule };
}

pub use crate::section;

/// Formats the bounds for documentation and messages.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.bounds {
            Some((min, max)) => write!(f, "{min} to {max}"),
            None => f.write_str("any"),
        }
    }
}
