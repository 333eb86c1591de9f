//! Turns the text and the numbers of a run into HTML.

/// Longer text is cut.
const TEXT_CHARS_MAX: usize = 2_000;

/// Escapes text for an element or a quoted attribute. All text of a run passes through this function or [`clipped`].
pub(super) fn text(raw: &str) -> String {
    clipped(raw, TEXT_CHARS_MAX)
}

/// Escapes text, and cuts it to `chars_max` characters.
pub(super) fn clipped(raw: &str, chars_max: usize) -> String {
    let is_cut = raw.chars().nth(chars_max).is_some();
    let mut html = String::new();
    for character in raw.chars().take(chars_max.saturating_sub(usize::from(is_cut))) {
        match character {
            '&' => html += "&amp;",
            '<' => html += "&lt;",
            '>' => html += "&gt;",
            '"' => html += "&quot;",
            '\n' | '\t' => html.push(character),
            _ if character.is_control() => html.push(char::REPLACEMENT_CHARACTER),
            _ => html.push(character),
        }
    }
    if is_cut {
        html.push('…');
    }
    html
}

/// Returns a table of at most `rows_max` rows, and a note on the others. The cells are HTML.
pub(super) fn table<const N: usize>(
    head: [&str; N],
    rows: impl ExactSizeIterator<Item = [String; N]>,
    rows_max: usize,
) -> String {
    let total = rows.len();
    let mut html = format!("<table><tr><th>{}</th></tr>\n", head.join("</th><th>"));
    for row in rows.take(rows_max) {
        html += &format!("<tr><td>{}</td></tr>\n", row.join("</td><td>"));
    }
    html + "</table>\n" + &omitted(total, rows_max, "rows")
}

/// Returns a note if only `shown` of `total` things are shown.
pub(super) fn omitted(total: usize, shown: usize, things: &str) -> String {
    if total > shown {
        format!("<p class=\"note\">Only {shown} of {total} {things} are shown.</p>\n")
    } else {
        String::new()
    }
}

/// Returns an entry of a legend: the colour of a class, and its meaning as HTML.
pub(super) fn key(class: &str, meaning: &str) -> String {
    format!(" <span class=\"key\"><i class=\"{class}\"></i>{meaning}</span>")
}

/// Returns a count with its noun, such as `2 faults`.
pub(super) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Formats a duration, such as `4.2 ms`.
pub(super) fn duration(us: u64) -> String {
    match us {
        0..99_950 => format!("{:.1} ms", us as f64 / 1e3),
        99_950..999_500 => format!("{:.0} ms", us as f64 / 1e3),
        999_500..120_000_000 => format!("{:.1} s", us as f64 / 1e6),
        _ => format!("{:.1} min", us as f64 / 6e7),
    }
}

/// Formats a time of the run as minutes and seconds, with up to six decimals.
pub(super) fn clock(us: u64, decimals: usize) -> String {
    if us == u64::MAX {
        return "the end".to_owned();
    }
    let seconds = us / 1_000_000;
    let fraction = format!(".{:06}", us % 1_000_000);
    let length = if decimals == 0 { 0 } else { decimals + 1 };
    format!("{}:{:02}{fraction:.length$}", seconds / 60, seconds % 60)
}
