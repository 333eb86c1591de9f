//! Borderless tables and detail lists, readable by people and by `awk`.

mod fit;

use std::borrow::Cow;

use anstyle::Style;
use comfy_table::{Cell, ContentArrangement, Table, presets};

use self::fit::Layout;
use super::{DisplayOptions, sanitize, style::paint};

/// Text and its style. The style is applied only if colour is enabled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Text {
    text: String,
    style: Option<Style>,
}

impl Text {
    /// Creates a cell that is safe for a terminal. Empty text becomes `-`.
    pub fn new(text: &str) -> Self {
        let text = if text.is_empty() {
            Cow::Borrowed("-")
        } else {
            sanitize(text)
        };
        Self {
            text: text.into_owned(),
            style: None,
        }
    }

    /// Sets the style.
    #[must_use]
    pub fn styled(mut self, style: Style) -> Self {
        self.style = Some(style);
        self
    }

    /// Returns the text, styled if `colour` is true.
    pub fn paint(&self, colour: bool) -> String {
        match self.style {
            Some(style) => paint(colour, style, &self.text),
            None => self.text.clone(),
        }
    }

    /// Returns the width in terminal columns.
    pub fn width(&self) -> usize {
        display_width(&self.text)
    }

    /// Returns the text cut to `width`, with an ellipsis if it was longer.
    fn truncate_to(&self, width: usize) -> Self {
        if self.width() <= width {
            return self.clone();
        }
        let mut used = 0;
        let kept = self.text.chars().take_while(|character| {
            used += display_width(character.encode_utf8(&mut [0; 4]));
            used < width
        });
        Self {
            text: kept.chain(['…']).collect(),
            style: self.style,
        }
    }

    /// Returns true if the cell is empty.
    pub fn is_empty(&self) -> bool {
        self.text == "-"
    }
}

impl<T: ToString> From<T> for Text {
    fn from(value: T) -> Self {
        Self::new(&value.to_string())
    }
}

/// Returns the number of terminal columns that a text takes.
fn display_width(text: &str) -> usize {
    if text.is_ascii() {
        return text.len();
    }
    // The table library knows wide and combining characters, but only measures cells.
    let widths = borderless_table().add_row([text]).column_max_content_widths();
    widths.into_iter().map(usize::from).sum()
}

/// Lays out a header and rows. Every line ends with a newline and has no trailing spaces.
pub fn rows(header: &[&str], rows: impl IntoIterator<Item = Vec<Text>>, display: DisplayOptions) -> String {
    PagedTable::default().next(header, rows, display)
}

/// A table that is written in parts, as pages or events arrive. Its columns grow with their content.
#[derive(Debug, Default)]
pub struct PagedTable {
    /// The widest cell of each column so far.
    widths: Vec<usize>,
    /// The layout of the last part, if it had to be narrowed.
    narrowed: Option<Layout>,
    has_header: bool,
}

impl PagedTable {
    /// Starts with room for cells of these widths.
    pub fn with_widths(widths: &[usize]) -> Self {
        Self {
            widths: widths.to_vec(),
            ..Self::default()
        }
    }

    /// Lays out the next rows. The header comes first, and again if the layout for a narrow terminal changes.
    pub fn next(
        &mut self,
        header: &[&str],
        rows: impl IntoIterator<Item = Vec<Text>>,
        display: DisplayOptions,
    ) -> String {
        let rows: Vec<Vec<Text>> = rows.into_iter().collect();
        self.widths.resize(header.len(), 0);
        for row in &rows {
            for (width, cell) in self.widths.iter_mut().zip(row).filter(|(_, cell)| !cell.is_empty()) {
                *width = (*width).max(cell.width());
            }
        }
        let narrowed = display
            .width
            .and_then(|width| Layout::narrow(header, &self.widths, width));
        let mut text = match &narrowed {
            Some(layout) => rows.iter().fold(layout.header(header), |text, row| {
                text + &layout.row(header, row, display.colour)
            }),
            None => render_full_width(header, &rows, &self.widths, display.colour),
        };
        if self.has_header && narrowed == self.narrowed {
            text.drain(..text.find('\n').map_or(0, |end| end + 1));
        }
        (self.has_header, self.narrowed) = (true, narrowed);
        text
    }
}

fn render_full_width(header: &[&str], rows: &[Vec<Text>], widths: &[usize], colour: bool) -> String {
    let header: Vec<String> = header
        .iter()
        .zip(widths)
        .map(|(column, width)| format!("{:<width$}", column.to_uppercase(), width = *width))
        .collect();
    let mut table = borderless_table();
    table.set_header(header.iter().map(Cell::new));
    for row in rows {
        table.add_row(row.iter().map(|cell| Cell::new(&cell.text)));
    }
    finish(&mut table, rows, colour)
}

/// Lays out aligned names and values. A value that is too long for the terminal continues on the next lines.
pub fn fields(lines: &[(&str, Text)], display: DisplayOptions) -> String {
    let label_width = lines.iter().map(|(name, _)| display_width(name)).max().unwrap_or(0) + 2;
    let width = display.width.unwrap_or(usize::MAX);
    let field = |(name, value): &(&str, Text)| {
        let label = format!("{name}:{}", " ".repeat(label_width - 1 - display_width(name)));
        fit::wrap(&label, value, label_width, width, display.colour)
    };
    lines.iter().map(field).collect()
}

/// Lays out an indented line of a list. If it is too long for the terminal, it continues with a deeper indent.
pub fn indented(indent: usize, text: &str, display: DisplayOptions) -> String {
    let (label, width) = (
        " ".repeat(indent.saturating_sub(1)),
        display.width.unwrap_or(usize::MAX),
    );
    fit::wrap(&label, &Text::new(text), indent + 3, width, false)
}

/// Lays out an item of a list, which begins with a styled word.
pub fn item(word: &str, style: Style, rest: &str, display: DisplayOptions) -> String {
    let word = sanitize(word);
    indented(2, &format!("{word}{rest}"), display).replacen(&*word, &paint(display.colour, style, &word), 1)
}

/// Lays out the details of a record. Lines without a value are left out, unless the format is `wide`.
pub fn record(mut lines: Vec<(&str, Text)>, display: DisplayOptions) -> String {
    lines.retain(|(_, value)| display.wide || !value.is_empty());
    fields(&lines, display)
}

fn borderless_table() -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_content_arrangement(ContentArrangement::Disabled);
    table.force_no_tty();
    table
}

/// Lays out the table first and colours it afterwards, so that escape sequences do not count as width.
fn finish(table: &mut Table, rows: &[Vec<Text>], colour: bool) -> String {
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    let mut out = String::new();
    for (index, line) in table.lines().enumerate() {
        let line = line.trim_end();
        match index.checked_sub(1).and_then(|row| rows.get(row)) {
            Some(cells) if colour => out.push_str(&paint_line(line, cells)),
            _ => out.push_str(line),
        }
        out.push('\n');
    }
    out
}

/// Colours each styled cell in a line. Cells are in order, so each search starts after the previous cell.
fn paint_line(line: &str, cells: &[Text]) -> String {
    let mut out = String::with_capacity(line.len() + 16);
    let mut rest = line;
    for cell in cells {
        let Some(at) = rest.find(cell.text.as_str()) else {
            continue;
        };
        let (before, behind) = rest.split_at(at);
        let (text, behind) = behind.split_at(cell.text.len());
        out.push_str(before);
        match cell.style {
            Some(style) => out.push_str(&paint(true, style, text)),
            None => out.push_str(text),
        }
        rest = behind;
    }
    out.push_str(rest);
    out
}

#[cfg(test)]
mod tests {
    use super::super::style;
    use super::*;

    const LOOK: DisplayOptions = DisplayOptions {
        wide: false,
        colour: false,
        now: jiff::Timestamp::UNIX_EPOCH,
        width: None,
    };

    #[test]
    fn columns_line_up_with_and_without_colour() {
        let cells = || {
            vec![
                vec![Text::new("p1"), Text::new("active").styled(style::GREEN)],
                vec![Text::new("peer-two"), Text::new("")],
            ]
        };
        let table = rows(&["id", "status"], cells(), LOOK);
        assert_eq!(table, "ID        STATUS\np1        active\npeer-two  -\n");
        let coloured = rows(&["id", "status"], cells(), DisplayOptions { colour: true, ..LOOK });
        assert_eq!(coloured.replace("\u{1b}[32m", "").replace("\u{1b}[0m", ""), table);
        assert!(coloured.contains("\u{1b}[32mactive"));
    }

    #[test]
    fn column_widths_carry_over_to_the_next_page() {
        let mut pages = PagedTable::default();
        let row = |id: &str| vec![vec![Text::new(id), Text::new("active")]];
        pages.next(&["id", "status"], row("a-long-one"), LOOK);
        let second = pages.next(&["id", "status"], row("p1"), LOOK);
        assert_eq!(second, "p1          active\n");
    }

    #[test]
    fn header_is_repeated_if_a_later_page_needs_a_narrower_layout() {
        let (mut pages, display) = (
            PagedTable::default(),
            DisplayOptions {
                width: Some(20),
                ..LOOK
            },
        );
        let mut next = |owner| pages.next(&["id", "owner"], [vec![Text::new("p1"), Text::new(owner)]], display);
        assert_eq!(next("sre"), "ID  OWNER\np1  sre\n");
        assert_eq!(
            next("日本日本日 本日本日本"),
            "ID  OWNER\np1  日本日本日 本日…\n  owner: 日本日本日\n    本日本日本\n"
        );
        assert_eq!(next("net"), "p1  net\n");
    }

    #[test]
    fn control_characters_do_not_reach_the_terminal() {
        assert_eq!(Text::new("a\u{1b}[31mb\nc").paint(true), "a\\u{1b}[31mb\\nc");
    }

    #[test]
    fn details_line_up() {
        assert_eq!(
            fields(&[("id", Text::new("p1")), ("status", Text::new("active"))], LOOK),
            "id:      p1\nstatus:  active\n"
        );
    }

    #[test]
    fn long_values_wrap_but_words_and_commands_stay_whole() {
        let display = DisplayOptions {
            width: Some(28),
            ..LOOK
        };
        for (value, expected) in [
            (
                "one two three four five six",
                "detail:  one two three four\n         five six\n",
            ),
            ("0123456789abcdef01234567", "detail:\n    0123456789abcdef01234567\n"),
            (
                "first run `mesh peers list`, then",
                "detail:  first run\n         `mesh peers list`,\n         then\n",
            ),
            (
                "4 silent: mesh presence list",
                "detail:  4 silent:\n         mesh presence list\n",
            ),
        ] {
            assert_eq!(fields(&[("detail", Text::new(value))], display), expected);
        }
    }
}
