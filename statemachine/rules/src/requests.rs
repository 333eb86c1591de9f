//! The rules by which a service's processes read a request: the places of its key, and which requests are reads or streams.
//!
//! The mesh stores the rules as texts and only compares them, so all of them go through [`Rules::new`] first.
//! `api/vectors/request-rules.json` has the cases that every SDK must decide alike.

mod pattern;
mod place;

pub use self::{
    pattern::Pattern,
    place::{PLACE_FORMS, Place, Segment},
};

/// The text that stands for an empty list. It is no rule: no place has this name, and a method is in upper case.
pub const NONE: &str = "none";
/// Maximum number of key rules.
pub const KEYS_MAX: usize = 16;
/// Maximum number of rules for reads, and of rules for streams.
pub const PATTERNS_MAX: usize = 64;
/// Maximum length of one rule, in bytes.
pub const RULE_BYTES_MAX: usize = 256;
/// Maximum length of all rules together, in bytes. Each peer's record holds its rules, and one command may change a dozen peers.
pub const TOTAL_BYTES_MAX: usize = 8_192;
/// The length after which a message leaves out the rest of a list. Errors travel in headers, which have a size limit.
const SHOWN_BYTES_MAX: usize = 400;

/// One of the three lists of rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum List {
    /// The places of a request's key. The first one that the request has counts.
    Keys,
    /// The requests that change nothing.
    Reads,
    /// The requests whose responses may be endless.
    Streams,
}

impl List {
    /// All lists.
    pub const ALL: [Self; 3] = [Self::Keys, Self::Reads, Self::Streams];

    /// Returns the flag that gives the list, such as `--key`.
    #[must_use]
    pub const fn flag(self) -> &'static str {
        match self {
            Self::Keys => "--key",
            Self::Reads => "--reads",
            Self::Streams => "--streams",
        }
    }

    /// Returns true if a process with the rules `part` can use the rules `whole` instead.
    ///
    /// Key rules are tried in order, so only later ones may be missing. The order of the other lists has no meaning.
    #[must_use]
    pub fn is_part(self, part: &[String], whole: &[String]) -> bool {
        match self {
            Self::Keys => whole.starts_with(part),
            Self::Reads | Self::Streams => part.iter().all(|rule| whole.contains(rule)),
        }
    }

    /// Returns the canonical texts, without repetitions.
    fn parse(self, texts: &[String]) -> Result<Vec<String>, String> {
        let count_max = if self == Self::Keys { KEYS_MAX } else { PATTERNS_MAX };
        let mut rules = Vec::new();
        if matches!(texts, [only] if only.trim() == NONE) {
            return Ok(rules);
        }

        for text in texts {
            let rule = self.parse_rule(text.trim()).map_err(|why| {
                let shown: String = text.chars().take(80).flat_map(char::escape_debug).collect();
                format!("`{shown}` is not a valid rule for {}: {why}", self.flag())
            })?;
            if !rules.contains(&rule) {
                rules.push(rule);
            }
            if rules.len() > count_max {
                return Err(format!("at most {count_max} rules are allowed for {}", self.flag()));
            }
        }
        Ok(rules)
    }

    fn parse_rule(self, text: &str) -> Result<String, String> {
        if text.len() > RULE_BYTES_MAX || text.chars().any(char::is_control) {
            return Err(format!(
                "a rule has at most {RULE_BYTES_MAX} bytes, and no control characters"
            ));
        }
        let parsed = match self {
            Self::Keys => text.parse().map(|place: Place| place.to_string()),
            Self::Reads | Self::Streams => text.parse().map(|pattern: Pattern| pattern.to_string()),
        };
        parsed.map_err(str::to_owned)
    }
}

/// The three lists, as canonical texts. An empty list declares nothing.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Rules {
    /// As in `--key`, such as `path:2`.
    pub keys: Vec<String>,
    /// As in `--reads`, such as `GET:/pages`.
    pub reads: Vec<String>,
    /// As in `--streams`.
    pub streams: Vec<String>,
}

impl Rules {
    /// Validates the texts, and makes them canonical.
    ///
    /// # Errors
    /// A sentence about the first invalid rule or exceeded limit.
    pub fn new(keys: &[String], reads: &[String], streams: &[String]) -> Result<Self, String> {
        let rules = Self {
            keys: List::Keys.parse(keys)?,
            reads: List::Reads.parse(reads)?,
            streams: List::Streams.parse(streams)?,
        };

        let bytes = rules.bytes();
        if bytes > TOTAL_BYTES_MAX {
            return Err(format!(
                "the rules have {bytes} bytes together, and the limit is {TOTAL_BYTES_MAX}"
            ));
        }
        Ok(rules)
    }

    /// Returns one list.
    #[must_use]
    pub fn list(&self, list: List) -> &[String] {
        match list {
            List::Keys => &self.keys,
            List::Reads => &self.reads,
            List::Streams => &self.streams,
        }
    }

    /// Returns true if all three lists are empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        List::ALL.iter().all(|list| self.list(*list).is_empty())
    }

    /// Returns the length of all rules together.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let rules = List::ALL.iter().flat_map(|list| self.list(*list));
        rules.map(String::len).sum()
    }

    /// Returns the first list in which a process's own rules contradict these declared ones.
    #[must_use]
    pub fn contradicted_by(&self, own: &Self) -> Option<List> {
        List::ALL.into_iter().find(|list| {
            let declared = self.list(*list);
            !declared.is_empty() && !list.is_part(own.list(*list), declared)
        })
    }

    /// Returns true if processes with these and the `other` rules could find different keys in one request.
    /// If one list of key rules begins with the other, the shorter one finds the same key, or none.
    #[must_use]
    pub fn finds_other_keys_than(&self, other: &Self) -> bool {
        !self.keys.starts_with(&other.keys) && !other.keys.starts_with(&self.keys)
    }

    /// Returns the rules that a process uses: each of these declared lists, or its own where none is declared.
    /// A fixed namespace that `has_one_shard` needs no key rule, because all its requests have the same owner.
    ///
    /// # Errors
    /// A sentence with both lists if the process contradicts the declared rules, or with both cures if a key rule is missing.
    pub fn complete(&self, own: &Self, has_one_shard: bool) -> Result<Self, String> {
        if let Some(list) = self.contradicted_by(own) {
            return Err(format!(
                "the process has `{}`, but its namespace declares `{}`; leave out {}, and the namespace's rules apply",
                describe(list.flag(), own.list(list)),
                describe(list.flag(), self.list(list)),
                list.flag(),
            ));
        }
        if self.keys.is_empty() && own.keys.is_empty() && !has_one_shard {
            let why = "no rule says where the key of a request is; declare one with \
                       `mesh namespaces policy NAMESPACE --key path:2`, or give each process its own `--key`. \
                       Only a namespace that was created with `--shards 1` needs none";
            return Err(why.to_owned());
        }

        let used = |list| {
            let source = if self.list(list).is_empty() { own } else { self };
            source.list(list).to_vec()
        };
        Ok(Self {
            keys: used(List::Keys),
            reads: used(List::Reads),
            streams: used(List::Streams),
        })
    }
}

/// Writes rules as flags for a message: `--key path:2 --key header:tenant`. A long list ends in `…`.
#[must_use]
pub fn describe(flag: &str, rules: &[String]) -> String {
    let mut text = String::new();
    for rule in rules {
        if text.len() > SHOWN_BYTES_MAX {
            text.push_str(" …");
            break;
        }
        let quote = if rule.contains([' ', '*']) { "'" } else { "" };
        text.extend([" ", flag, " ", quote, rule, quote]);
    }
    text.trim_start().to_owned()
}

/// Returns a header's name in lower case.
fn parse_header_name(name: &str) -> Result<String, &'static str> {
    // The characters of a token (RFC 9110, section 5.6.2).
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    if name.is_empty() || !name.bytes().all(is_token) {
        return Err("that is not a header's name");
    }

    let name = name.to_ascii_lowercase();
    if name.starts_with("mesh-") || name.starts_with("mesh_") {
        return Err("headers that begin with Mesh- are the agent's");
    }
    Ok(name)
}
