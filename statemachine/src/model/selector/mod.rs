//! Label selectors: `zone=a,tier!=test,gpu,!legacy,region in (eu,us)`. Values with special characters are quoted:
//! `team="web,db"`.

mod quoted;

use std::borrow::Cow;

use crate::{
    Rejection,
    model::{kinds::Attributes, labels::check_attribute_key},
};

use quoted::Quoted;
pub use statemachine_rules::selector::quote;

/// Maximum length of a selector, in bytes.
pub const SELECTOR_BYTES_MAX: usize = 4096;
/// Maximum number of terms.
pub const TERMS_MAX: usize = 32;

/// The first feature level at which quotes in selectors are syntax. Below it they are ordinary characters.
pub(crate) const QUOTES_SINCE: u32 = 3;

/// A parsed selector. All terms must match, and an empty selector matches everything.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Selector {
    terms: Vec<Term>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Term {
    Has(String),
    HasNot(String),
    In(String, Vec<String>),
    NotIn(String, Vec<String>),
}

impl Selector {
    /// Parses a selector with the syntax of a feature level. Quotes are syntax from level 3 on.
    ///
    /// # Errors
    /// [`Rejection::InvalidArgument`] naming the term that is wrong.
    pub fn parse(text: &str, level: u32) -> Result<Self, Rejection> {
        let invalid = |why: String| Rejection::invalid("selector", why);
        if text.len() > SELECTOR_BYTES_MAX {
            return Err(invalid(format!(
                "{} bytes are over the limit of {SELECTOR_BYTES_MAX}",
                text.len()
            )));
        }
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        let plain = || parse_terms(&Quoted::literal(text));
        let terms = match level {
            0..QUOTES_SINCE => plain(),
            // Released levels also accept a selector that parses only with quotes as ordinary characters.
            _ => parse_terms(&Quoted::mask(text)).or_else(|why| plain().map_err(|_| why)),
        };
        let terms = terms.map_err(invalid)?;
        if terms.len() > TERMS_MAX {
            return Err(invalid(format!(
                "{} terms are over the limit of {TERMS_MAX}",
                terms.len()
            )));
        }
        Ok(Self { terms })
    }

    /// Returns true if the labels match.
    #[must_use]
    pub fn matches(&self, labels: &Attributes) -> bool {
        self.terms.iter().all(|term| match term {
            Term::Has(key) => labels.contains_key(key),
            Term::HasNot(key) => !labels.contains_key(key),
            Term::In(key, values) => labels
                .get(key)
                .is_some_and(|value| values.iter().any(|own| own == value)),
            // As in Kubernetes, a missing label matches too.
            Term::NotIn(key, values) => labels
                .get(key)
                .is_none_or(|value| values.iter().all(|own| own != value)),
        })
    }
}

/// Rewrites a selector from below [`QUOTES_SINCE`] so that it keeps its meaning from that level on.
pub(crate) fn requote(text: &str) -> String {
    let parts = text.split_inclusive(['=', '!', '(', ')', ',']).map(|part| {
        let value = part.trim_end_matches(['=', '!', '(', ')', ',']);
        match quote(value.trim()) {
            Cow::Owned(quoted) => Cow::Owned(quoted + &part[value.len()..]),
            Cow::Borrowed(_) => Cow::Borrowed(part),
        }
    });
    parts.collect()
}

fn parse_terms(quoted: &Quoted<'_>) -> Result<Vec<Term>, String> {
    let terms = split_terms(&quoted.masked).into_iter();
    terms.map(|text| parse_term(text, quoted)).collect()
}

/// Splits at the commas that are not within parentheses.
fn split_terms(text: &str) -> Vec<&str> {
    let mut depth = 0_usize;
    text.split(move |c| {
        match c {
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            _ => {}
        }
        c == ',' && depth == 0
    })
    .collect()
}

fn parse_term(text: &str, quoted: &Quoted<'_>) -> Result<Term, String> {
    let text = text.trim();
    let shown = || -> String {
        let written = quoted.unmask(text);
        written.chars().take(80).flat_map(char::escape_default).collect()
    };
    let key = |key: &str| -> Result<String, String> {
        let key = key.trim();
        check_attribute_key("selector", key).map_err(|_| format!("`{}` has no valid key", shown()))?;
        Ok(key.to_owned())
    };
    let value = |value: &str| -> Result<Vec<String>, String> {
        let value = value.trim();
        if let Some(value) = quoted.value(value) {
            return Ok(vec![value.to_owned()]);
        }
        match value.contains(['=', '!', '(', ')', ',']) {
            true => Err(format!("`{}` has no valid value", shown())),
            false => Ok(vec![value.to_owned()]),
        }
    };
    if let Some(body) = text.strip_suffix(')') {
        let (head, list) = body
            .split_once('(')
            .ok_or_else(|| format!("`{}` has no `(`", shown()))?;
        let values = list.split(',').map(value).collect::<Result<Vec<_>, _>>()?.concat();
        let mut words = head.split_whitespace();
        return match (words.next(), words.next(), words.next()) {
            (Some(name), Some("in"), None) => Ok(Term::In(key(name)?, values)),
            (Some(name), Some("notin"), None) => Ok(Term::NotIn(key(name)?, values)),
            _ => Err(format!("`{}`: write `key in (a,b)` or `key notin (a,b)`", shown())),
        };
    }
    if let Some((name, given)) = text.split_once("!=") {
        return Ok(Term::NotIn(key(name)?, value(given)?));
    }
    if let Some((name, given)) = text.split_once("==").or_else(|| text.split_once('=')) {
        return Ok(Term::In(key(name)?, value(given)?));
    }
    match text.strip_prefix('!') {
        Some(name) => Ok(Term::HasNot(key(name)?)),
        None => Ok(Term::Has(key(text)?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> Attributes {
        pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn every_term_syntax_matches_as_expected() {
        let labels = labels(&[("zone", "a"), ("gpu", "")]);
        for (selector, selected) in [
            ("", true),
            ("zone=a", true),
            ("zone==a", true),
            ("zone=b", false),
            ("zone!=b", true),
            ("zone!=a", false),
            ("tier!=x", true),
            ("gpu", true),
            ("!gpu", false),
            ("!legacy", true),
            ("zone in (b, a)", true),
            ("zone notin (b,a)", false),
            ("zone in (a),gpu,!legacy", true),
            ("zone=a,gpu=x", false),
        ] {
            for level in [1, 2, 3] {
                let parsed = Selector::parse(selector, level).unwrap();
                assert_eq!(parsed.matches(&labels), selected, "{selector} at level {level}");
            }
        }
    }

    #[test]
    fn malformed_selectors_are_rejected() {
        for bad in [
            ",",
            "a,,b",
            "=a",
            "!",
            "a=b=c",
            "a in b",
            "a in (b",
            "in (b)",
            "a b",
            "a=(",
            "\u{0}",
            "x in (a))",
        ] {
            assert!(
                Selector::parse(bad, 2).is_err() && Selector::parse(bad, 3).is_err(),
                "{bad:?}"
            );
        }
        assert!(Selector::parse(&"a,".repeat(3000), 3).is_err());
        assert!(Selector::parse(&vec!["a"; TERMS_MAX + 1].join(","), 3).is_err());
    }

    /// Every possible label value can be selected, and its selector matches no other value.
    #[test]
    fn a_quoted_value_selects_exactly_its_peer() {
        let values = [
            "web",
            "db",
            "web,db",
            "\"web\"",
            "a=b",
            "a!=b",
            "(x)",
            ")",
            "(",
            "a b",
            " a ",
            "",
            "say \"hi\"",
            "\"",
            "\\",
            "back\\slash",
            "ends in \\",
            "\\\"",
            "x,team=y",
            "x\",team=\"y",
            "in (a,b)",
            "grün",
            "\u{f0000}",
            "=",
            "!",
            ",",
        ];
        for wanted in values {
            let value = quote(wanted);
            for selector in [
                format!("team={value}"),
                format!("team == {value} ,team"),
                format!("team in (other,{value})"),
                format!("!gpu,team in ( {value} )"),
            ] {
                let parsed = Selector::parse(&selector, 3).unwrap();
                let selected: Vec<&str> = values
                    .into_iter()
                    .filter(|v| parsed.matches(&labels(&[("team", v)])))
                    .collect();
                assert_eq!(selected, [wanted], "{selector}");
            }
            for selector in [format!("team!={value}"), format!("team notin ({value})")] {
                let parsed = Selector::parse(&selector, 3).unwrap();
                let left = values.into_iter().filter(|v| parsed.matches(&labels(&[("team", v)])));
                assert_eq!(left.count(), values.len() - 1, "{selector}");
            }
        }
        let plain = Selector::parse("team=web", 3).unwrap();
        assert_eq!(
            Selector::parse("team=\"web\"", 3),
            Ok(plain),
            "quotes are allowed where none are needed"
        );
    }

    /// At levels 1 and 2, nodes must agree with older releases, so quotes have no special meaning.
    #[test]
    fn quotes_are_plain_characters_below_level_3() {
        for level in [1, 2] {
            assert!(Selector::parse("team=\"web,db\"", level).is_err());
            let odd = Selector::parse("team=\"web,db=a\"", level).unwrap();
            assert!(odd.matches(&labels(&[("team", "\"web"), ("db", "a\"")])));
            let quotes = Selector::parse("team=\"web\"", level).unwrap();
            assert!(quotes.matches(&labels(&[("team", "\"web\"")])) && !quotes.matches(&labels(&[("team", "web")])));
        }
    }

    /// A selector that is stored in a namespace stays valid when the level is raised.
    #[test]
    fn level_2_selectors_stay_valid_at_level_3() {
        const SIGNS: [char; 8] = ['a', '"', '=', ',', '(', ')', ' ', '\\'];
        let mut accepted = 0;
        for number in 0..SIGNS.len().pow(6) {
            let mut left = number;
            let text: String = std::iter::repeat_with(|| {
                let sign = SIGNS[left % SIGNS.len()];
                left /= SIGNS.len();
                sign
            })
            .take(6)
            .collect();
            let text = format!("a{text}");
            for text in [format!("a in ({text}"), text] {
                let Ok(before) = Selector::parse(&text, 2) else {
                    continue;
                };
                accepted += 1;
                let after = Selector::parse(&text, 3);
                assert!(after.is_ok(), "{text}");
                assert!(text.contains('"') || after.as_ref() == Ok(&before), "{text}");
                assert_eq!(Selector::parse(&requote(&text), 3), Ok(before), "{text}");
            }
        }
        assert!(accepted > 1_000, "{accepted}");
    }
}
