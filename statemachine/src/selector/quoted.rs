//! Values in quotes: `"web,db"`. `\"` stands for a quote and `\\` for a backslash.

use std::borrow::Cow;

use statemachine_rules::selector::{FIRST_MARK, is_mark};

/// A selector whose quoted values were taken out, each for one character that has no other meaning in it.
pub(super) struct Quoted<'s> {
    /// The selector without them.
    pub(super) rest: Cow<'s, str>,
    /// As they were written, and as they are meant.
    values: Vec<(&'s str, String)>,
}

impl<'s> Quoted<'s> {
    /// Of a text in which quotes mean nothing.
    pub(super) const fn none(text: &'s str) -> Self {
        Self {
            rest: Cow::Borrowed(text),
            values: Vec::new(),
        }
    }

    /// Takes out every value that begins and ends with a quote.
    pub(super) fn of(text: &'s str) -> Self {
        let mut quoted = Self::none(text);
        if !text.contains('"') {
            return quoted;
        }
        let (mut rest, mut at, mut before) = (String::with_capacity(text.len()), 0, None);
        while let Some(character) = text[at..].chars().next() {
            // A value begins behind one of these; a key never has quotes.
            let begins = matches!(before, Some('=' | '(' | ','));
            let found = if begins { read(&text[at..]) } else { None };
            // Such a character outside of quotes is in a value that no label has: the quotes are left as they are then.
            let mark = char::from_u32(FIRST_MARK + u32::try_from(quoted.values.len()).unwrap_or(u32::MAX));
            match (found, mark) {
                (Some((length, value)), Some(mark)) => {
                    quoted.values.push((&text[at..at + length], value));
                    rest.push(mark);
                    at += length;
                    before = Some(mark);
                }
                _ if is_mark(character) => return Self::none(text),
                _ => {
                    rest.push(character);
                    at += character.len_utf8();
                    if !character.is_whitespace() {
                        before = Some(character);
                    }
                }
            }
        }
        quoted.rest = Cow::Owned(rest);
        quoted
    }

    /// The value that a part of the rest stands for; none if it stands for itself.
    pub(super) fn value(&self, part: &str) -> Option<&str> {
        let mut characters = part.chars();
        let mark = u32::from(characters.next()?).checked_sub(FIRST_MARK)?;
        let (_, value) = self.values.get(usize::try_from(mark).ok()?)?;
        characters.next().is_none().then_some(value)
    }

    /// A part of the rest as it was written.
    pub(super) fn written<'p>(&self, part: &'p str) -> Cow<'p, str> {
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

/// Reads a quoted value at the beginning of a text: its length as written, and what it means. None if there is none, or if
/// more of the same value follows its last quote.
fn read(text: &str) -> Option<(usize, String)> {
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
