//! Quoting of label values in selectors.

use std::borrow::Cow;

/// Characters that an unquoted value cannot contain.
const SIGNS: [char; 6] = ['=', '!', '(', ')', ',', '"'];
/// First of the private-use characters that replace quoted values while a selector is parsed.
/// There are more of them than a selector has bytes.
pub const FIRST_MARK: u32 = 0xF_0000;
const LAST_MARK: u32 = 0xF_FFFD;

/// Returns true if the parser reserves `character` as a placeholder for a quoted value.
#[must_use]
pub fn is_mark(character: char) -> bool {
    (FIRST_MARK..=LAST_MARK).contains(&character.into())
}

/// Returns a label's value as it is written in a selector, in quotes if it needs them.
#[must_use]
pub fn quote(value: &str) -> Cow<'_, str> {
    if !value.contains(SIGNS) && !value.contains(is_mark) && value.trim() == value {
        return Cow::Borrowed(value);
    }
    let mut quoted = String::with_capacity(value.len() + 2);
    quoted.push('"');
    for character in value.chars() {
        if matches!(character, '"' | '\\') {
            quoted.push('\\');
        }
        quoted.push(character);
    }
    quoted.push('"');
    Cow::Owned(quoted)
}
