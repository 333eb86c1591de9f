//! Patterns of change tickets, such as `CHG-{number},INC-{number}`.
//!
//! Apply matches tickets, so all releases must agree on every result. The language is therefore this small one, and not
//! that of a library for regular expressions. A match takes at most one step for each pair of a pattern's byte and a
//! ticket's byte.

/// The pattern that every ticket matches, unless it is empty or has a space.
pub const ANY: &str = "{text}";
/// Maximum length of a pattern, in bytes. No pattern is shorter than its shortest ticket, so some ticket always fits.
pub const PATTERN_BYTES_MAX: usize = 128;

/// The characters that stand for themselves, beside letters and digits.
const PUNCTUATION: &[u8] = b"-_./:#";
const PLACEHOLDERS: [(&str, Part); 3] = [
    ("{number}", Part::Number),
    ("{letters}", Part::Letters),
    (ANY, Part::Text),
];

/// A list of forms, of which a ticket must match one as a whole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern(Vec<Vec<Part>>);

/// One character of a form, or a placeholder for one or more characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Literal(u8),
    Number,
    Letters,
    Text,
}

impl Pattern {
    /// Parses forms that are separated by commas. Returns `None` if the text is no pattern.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() > PATTERN_BYTES_MAX {
            return None;
        }
        text.split(',').map(parse_form).collect::<Option<_>>().map(Self)
    }

    /// Returns true if the ticket has one of the forms.
    #[must_use]
    pub fn matches(&self, ticket: &str) -> bool {
        self.0.iter().any(|form| matches_form(form, ticket.as_bytes()))
    }

    /// Returns a ticket of the first form.
    #[must_use]
    pub fn example(&self) -> String {
        let parts = self.0.first().into_iter().flatten();
        parts.map(|part| part.example()).collect()
    }
}

impl Part {
    fn accepts(self, byte: u8) -> bool {
        match self {
            Self::Literal(own) => byte == own,
            Self::Number => byte.is_ascii_digit(),
            Self::Letters => byte.is_ascii_alphabetic(),
            Self::Text => !byte.is_ascii_whitespace(),
        }
    }

    fn example(self) -> char {
        match self {
            Self::Literal(own) => own.into(),
            Self::Number => '1',
            Self::Letters | Self::Text => 'A',
        }
    }
}

fn parse_form(form: &str) -> Option<Vec<Part>> {
    let mut rest = form.trim_ascii().as_bytes();
    let mut parts = Vec::new();
    while let Some((&first, after_first)) = rest.split_first() {
        if first.is_ascii_alphanumeric() || PUNCTUATION.contains(&first) {
            parts.push(Part::Literal(first));
            rest = after_first;
        } else {
            let (name, part) = PLACEHOLDERS
                .iter()
                .find(|(name, _)| rest.starts_with(name.as_bytes()))?;
            parts.push(*part);
            rest = &rest[name.len()..];
        }
    }
    (!parts.is_empty()).then_some(parts)
}

fn matches_form(form: &[Part], ticket: &[u8]) -> bool {
    // `covers[n]` is true if the parts so far can match the first n bytes.
    let mut covers = vec![false; ticket.len() + 1];
    covers[0] = true;

    for part in form {
        let repeats = !matches!(part, Part::Literal(_));
        let mut next = vec![false; covers.len()];
        for (at, byte) in ticket.iter().enumerate() {
            next[at + 1] = part.accepts(*byte) && (covers[at] || (repeats && next[at]));
        }
        covers = next;
    }
    covers[ticket.len()]
}
