//! Decides which keys a report may show, and hides keys in the paths that logs show.
//!
//! A key from a cookie or a header is often a session's id, and so is a minted key. A person who reads such a key in a
//! log could send it, and get that visitor's data. So reports show only its hash.

use statemachine_rules::requests::Segment;

use super::{KeySource, spelling::decode};

/// The number of hex digits of a minted key.
const MINTED_DIGITS: usize = 32;

/// The ways in which a relay gets its keys.
#[derive(Clone, Copy)]
pub(crate) struct Secrecy<'a> {
    pub sources: &'a [KeySource],
    /// True under `--no-key mint`.
    pub mints: bool,
}

impl<'a> Secrecy<'a> {
    /// Returns true if the key may show only as its hash.
    ///
    /// The place in which one request had the key does not matter, because the next request may have it in a cookie.
    pub fn is_secret(self, key: &[u8]) -> bool {
        let is_private = |source: &KeySource| matches!(source, KeySource::Cookie(_) | KeySource::Header(_));
        self.sources.iter().any(is_private) || (self.mints && has_minted_key(key))
    }

    /// Returns the parts of a path for a log, with `{key}` for each segment that may hold a key.
    /// Give the request's `key` once it is known.
    pub fn without_keys(self, path: &'a str, key: Option<&'a [u8]>) -> impl Iterator<Item = &'a str> {
        let secret = key.filter(|key| self.is_secret(key));
        path.split_inclusive('/').enumerate().map(move |(position, part)| {
            let is_hidden = self.may_hold_key(position, part) || secret.is_some_and(|key| repeats(part, key));
            match (is_hidden, part.ends_with('/')) {
                (false, _) => part,
                (true, false) => "{key}",
                (true, true) => "{key}/",
            }
        })
    }

    /// Returns true if a segment of a path, counted from 1, may hold the key of this request or of another.
    fn may_hold_key(self, position: usize, segment: &str) -> bool {
        let is_place = |source: &KeySource| match source {
            KeySource::Path(number) => *number == position,
            KeySource::PathPattern(segments) => {
                matches!(segments.get(position.wrapping_sub(1)), Some(Segment::Key { .. }))
            }
            // Java's servers write a session's cookie into their links, as in `/cart;jsessionid=1A2B`.
            KeySource::Cookie(_) => segment.contains(';'),
            KeySource::WholeHost
            | KeySource::HostPattern(_)
            | KeySource::Host(_)
            | KeySource::Header(_)
            | KeySource::Query(_)
            | KeySource::Json(_) => false,
        };
        self.sources.iter().any(is_place) || (self.mints && has_minted_key(&decode(segment.as_bytes())))
    }
}

fn has_minted_key(text: &[u8]) -> bool {
    let mut numbers = text.split(|byte| !byte.is_ascii_hexdigit());
    numbers.any(|digits| digits.len() >= MINTED_DIGITS)
}

/// Returns true if the key is a whole word of a segment. The key `a` is no word of `pages`.
fn repeats(segment: &str, key: &[u8]) -> bool {
    if segment.len() < key.len() {
        return false;
    }

    let segment = decode(segment.as_bytes());
    let segment = String::from_utf8_lossy(&segment);
    let key = String::from_utf8_lossy(key);
    segment.match_indices(&*key).any(|(start, found)| {
        let before = &segment[..start];
        let after = &segment[start + found.len()..];
        !before.ends_with(char::is_alphanumeric) && !after.starts_with(char::is_alphanumeric)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINTED: &str = "0123456789abcdef0123456789abcdef";

    /// The word `mint` among the rules stands for `--no-key mint`.
    fn with_rules<T>(rules: &str, ask: impl FnOnce(Secrecy<'_>) -> T) -> T {
        let places = rules.split(' ').filter(|rule| *rule != "mint");
        let sources = Vec::from_iter(places.map(|rule| rule.parse::<KeySource>().unwrap()));
        ask(Secrecy {
            sources: &sources,
            mints: rules.ends_with(" mint"),
        })
    }

    #[test]
    fn keys_from_cookies_headers_and_minting_are_secret() {
        for (rules, key, is_secret) in [
            ("cookie:session", "acme", true),
            ("path:2 header:tenant", "acme", true),
            ("path:2 mint", MINTED, true),
            ("query:room mint", MINTED, true),
            ("path:2 mint", "acme", false),
            ("host path:2 query:id json:/id", MINTED, false),
        ] {
            let found = with_rules(rules, |secrecy| secrecy.is_secret(key.as_bytes()));
            assert_eq!(found, is_secret, "{rules}: {key}");
        }
    }

    #[test]
    fn logged_path_has_no_key_and_keeps_its_other_segments() {
        for (rules, path, key, expected) in [
            ("path:2", "/orders/42/items", None, "/orders/{key}/items"),
            ("path:/git/{key}/{key}", "/git/a/b/log", None, "/git/{key}/{key}/log"),
            ("cookie:id", "/carts/a%2Bb.json", Some("a+b"), "/carts/{key}"),
            ("header:id", "/pages/a/all", Some("a"), "/pages/{key}/all"),
            ("cookie:JSESSIONID", "/a/cart;jsessionid=1A", None, "/a/{key}"),
            (
                "query:id mint",
                format!("/rooms/{MINTED}/log").as_str(),
                None,
                "/rooms/{key}/log",
            ),
            ("query:id", "/rooms/blue;v=1", Some("blue"), "/rooms/blue;v=1"),
        ] {
            let shown = with_rules(rules, |secrecy| {
                String::from_iter(secrecy.without_keys(path, key.map(str::as_bytes)))
            });
            assert_eq!(shown, expected, "{rules}");
        }
    }
}
