//! Values in quotes: `"web,db"`. `\"` stands for a quote and `\\` for a backslash.

use std::borrow::Cow;

use statemachine_rules::selector::{FIRST_MARK, is_mark};

/// A selector in which each quoted value is replaced by one placeholder character.
pub(super) struct Quoted<'s> {
    /// The selector with placeholders.
    pub(super) masked: Cow<'s, str>,
    /// Each quoted value as written, and unescaped.
    values: Vec<(&'s str, String)>,
}

impl<'s> Quoted<'s> {
    /// Wraps a text in which quotes are ordinary characters.
    pub(super) const fn literal(text: &'s str) -> Self {
        Self {
            masked: Cow::Borrowed(text),
            values: Vec::new(),
        }
    }

    /// Replaces every value that begins and ends with a quote.
    pub(super) fn mask(text: &'s str) -> Self {
        let mut quoted = Self::literal(text);
        if !text.contains('"') {
            return quoted;
        }
        let (mut rest, mut at, mut before) = (String::with_capacity(text.len()), 0, None);
        while let Some(character) = text[at..].chars().next() {
            // A value begins after one of these characters. A key never has quotes.
            let begins = matches!(before, Some('=' | '(' | ','));
            let found = if begins { read_quoted(&text[at..]) } else { None };
            // A placeholder character outside quotes is in a value that no label has. In that case, quotes are not
            // interpreted.
            let mark = char::from_u32(FIRST_MARK + u32::try_from(quoted.values.len()).unwrap_or(u32::MAX));
            match (found, mark) {
                (Some((length, value)), Some(mark)) => {
                    quoted.values.push((&text[at..at + length], value));
                    rest.push(mark);
                    at += length;
                    before = Some(mark);
                }
                _ if is_mark(character) => return Self::literal(text),
                _ => {
                    rest.push(character);
                    at += character.len_utf8();
                    if !character.is_whitespace() {
                        before = Some(character);
                    }
                }
            }
        }
        quoted.masked = Cow::Owned(rest);
        quoted
    }

    /// Returns the value that `part` stands for, or `None` if `part` is not a placeholder.
    pub(super) fn value(&self, part: &str) -> Option<&str> {
        let mut characters = part.chars();
        let mark = u32::from(characters.next()?).checked_sub(FIRST_MARK)?;
        let (_, value) = self.values.get(usize::try_from(mark).ok()?)?;
        characters.next().is_none().then_some(value)
    }

    /// Returns `part` with its placeholders replaced by the original text.
    pub(super) fn unmask<'p>(&self, part: &'p str) -> Cow<'p, str> {
        if self.values.is_empty() {
            return Cow::Borrowed(part);
        }
        let mut written = String::with_capacity(part.len());
        for character in part.chars() {
            let mark = u32::from(character).checked_sub(FIRST_MARK);
            let found = mark.and_then(|mark| self.values.get(usize::try_from(mark).ok()?));
            match found {
                Some((text, _)) => written.push_str(text),
                None => written.push(character),
            }
        }
        Cow::Owned(written)
    }
}

/// Reads a quoted value at the start of `text`, and returns its written length and its unescaped value. Returns `None`
/// if there is none, or if the value continues after the closing quote.
fn read_quoted(text: &str) -> Option<(usize, String)> {
    let mut value = String::new();
    let mut characters = text.char_indices();
    if characters.next()?.1 != '"' {
        return None;
    }
    let mut characters = characters.peekable();
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => {
                let end = at + 1;
                let next = text[end..].trim_start().chars().next();
                return matches!(next, None | Some(',' | ')')).then_some((end, value));
            }
            '\\' => match characters.next_if(|(_, next)| matches!(next, '"' | '\\')) {
                Some((_, escaped)) => value.push(escaped),
                None => value.push(character),
            },
            _ => value.push(character),
        }
    }
    None
}
