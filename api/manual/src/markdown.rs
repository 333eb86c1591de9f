//! Finds the headings and the links in the manual's Markdown.

use std::ops::Range;

/// A link as it is written: `[label](target)`.
pub(crate) struct WrittenLink<'a> {
    pub(crate) label: &'a str,
    pub(crate) target: &'a str,
    /// Its bytes in the line.
    pub(crate) span: Range<usize>,
}

/// Returns each line with its line break, and with true if it is part of a block of code.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = (&str, bool)> {
    let mut is_in_block = false;
    text.split_inclusive('\n').map(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_in_block ^= is_fence;
        (line, is_in_block || is_fence)
    })
}

/// Returns the text from a heading to the next heading that is not below it.
pub(crate) fn section<'a>(text: &'a str, anchor: &str) -> Option<&'a str> {
    let mut headings = Vec::new();
    let mut offset = 0;
    for (line, is_code) in lines(text) {
        let level = line.bytes().take_while(|byte| *byte == b'#').count();
        if level > 0 && !is_code {
            headings.push((offset, level, line[level..].trim()));
        }
        offset += line.len();
    }

    let mut headings = headings.into_iter();
    let (start, level, _) = headings.find(|(_, _, title)| anchor_of(title) == anchor)?;
    let next = headings.find(|(_, next_level, _)| *next_level <= level);
    Some(&text[start..next.map_or(text.len(), |(end, ..)| end)])
}

/// Turns `If the peer returns` into `if-the-peer-returns`.
fn anchor_of(title: &str) -> String {
    let kept = title.chars().filter(|c| c.is_alphanumeric() || "_ -".contains(*c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// Returns the links of one line. Brackets between backticks are code.
pub(crate) fn links(line: &str) -> Vec<WrittenLink<'_>> {
    let mut found = Vec::new();
    let mut is_code = false;
    let mut opened = None;
    for (index, character) in line.char_indices() {
        match character {
            '`' => is_code = !is_code,
            '[' if !is_code => opened = Some(index),
            ']' if !is_code => found.extend(opened.take().and_then(|start| link_at(line, start, index))),
            _ => {}
        }
    }
    found
}

/// Returns the link whose label is between the brackets at `open` and `close`, if a target follows them.
fn link_at(line: &str, open: usize, close: usize) -> Option<WrittenLink<'_>> {
    let (target, rest) = line[close..].strip_prefix("](")?.split_once(')')?;
    Some(WrittenLink {
        label: &line[open + 1..close],
        target,
        span: open..line.len() - rest.len(),
    })
}
