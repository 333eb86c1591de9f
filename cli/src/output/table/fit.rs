//! Layout of a table that is wider than the terminal. No value is lost: a cell without room follows its row as `name: value`.

use super::{Text, display_width, paint};

const GAP: &str = "  ";
/// A column is not narrowed below this width.
const WIDTH_MIN: usize = 14;
/// Columns that are empty in most rows, and so are the first to move below the row.
const SPARSE: [&str; 3] = ["requester", "ticket", "reason"];

/// Column widths for one terminal width.
#[derive(Debug, PartialEq, Eq)]
pub struct Layout {
    /// A width of 0 moves the column below the row.
    widths: Vec<usize>,
    terminal_width: usize,
}

impl Layout {
    /// Returns `None` if the table fits as it is. `content` has the widest cell of each column, or 0 if all are empty.
    pub fn narrow(header: &[&str], content: &[usize], terminal_width: usize) -> Option<Self> {
        let fits = |widths: &[usize]| line_width(widths) <= terminal_width;
        let mut full: Vec<usize> = header
            .iter()
            .zip(content)
            .map(|(name, width)| name.len().max(*width))
            .collect();
        if fits(&full) {
            return None;
        }
        // The first column identifies the row, and stays whole.
        let movable = (1..full.len()).rev();
        let empty = movable.clone().filter(|column| content[*column] == 0);
        let sparse = movable.clone().filter(|column| SPARSE.contains(&header[*column]));
        for column in empty.chain(sparse) {
            if !fits(&full) {
                full[column] = 0;
            }
        }
        let mut widths = full.clone();
        for column in movable.clone() {
            widths[column] = full[column].min(WIDTH_MIN.max(header[column].len()));
        }
        for column in movable.clone() {
            if !fits(&widths) {
                widths[column] = 0;
            }
        }
        // Give spare width to the narrowest columns first.
        let mut kept: Vec<usize> = movable.filter(|column| widths[*column] > 0).collect();
        kept.sort_by_key(|column| full[*column]);
        for column in kept {
            let spare = terminal_width.saturating_sub(line_width(&widths));
            widths[column] = full[column].min(widths[column] + spare);
        }
        Some(Self { widths, terminal_width })
    }

    /// Returns the header line.
    pub fn header(&self, header: &[&str]) -> String {
        let names: Vec<Text> = header.iter().map(|name| name.to_uppercase().into()).collect();
        self.line(&names, false)
    }

    /// Returns a row's line, followed by the cells that had no room in it.
    pub fn row(&self, header: &[&str], cells: &[Text], colour: bool) -> String {
        let mut text = self.line(cells, colour);
        for ((name, cell), width) in header.iter().zip(cells).zip(&self.widths) {
            if cell.width() > *width && !cell.is_empty() {
                text.push_str(&wrap(&format!("{GAP}{name}:"), cell, 3, self.terminal_width, false));
            }
        }
        text
    }

    fn line(&self, cells: &[Text], colour: bool) -> String {
        let mut line = String::new();
        for (cell, width) in cells.iter().zip(&self.widths).filter(|(_, width)| **width > 0) {
            let cell = cell.truncate_to(*width);
            line.push_str(&cell.paint(colour));
            line.push_str(&" ".repeat(width.saturating_sub(cell.width()) + GAP.len()));
        }
        format!("{}\n", line.trim_end())
    }
}

/// Returns `label` and the words of `cell`, each after a blank. Further lines begin with `indent` blanks, or with fewer
/// if their first word needs the room. A word is never split, so that it can be copied.
pub fn wrap(label: &str, cell: &Text, indent: usize, terminal_width: usize, colour: bool) -> String {
    let (mut text, mut line) = (String::new(), label.to_owned());
    let mut used = display_width(label);
    for word in words(&cell.text) {
        let width = 1 + display_width(word);
        if used + width > terminal_width {
            text = text + line.trim_end() + "\n";
            used = indent.min(terminal_width.saturating_sub(width)).max(1);
            line = " ".repeat(used);
        }
        line.push(' ');
        line.push_str(word);
        used += width;
    }
    text = text + line.trim_end() + "\n";
    match cell.style.filter(|_| colour) {
        Some(style) => {
            let (label, value) = text.split_at(label.trim_end().len());
            let painted = value.lines().map(|line| {
                let words = line.trim_start();
                format!("{}{}\n", &line[..line.len() - words.len()], paint(true, style, words))
            });
            label.to_owned() + &painted.collect::<String>()
        }
        None => text,
    }
}

/// Splits text at blanks. A command is one word, because a pasted line break would run a part of it.
fn words(text: &str) -> Vec<&str> {
    let is_command = |rest: &str| rest.starts_with("mesh ") || rest.starts_with("meshkit-node ");
    let (mut words, mut start, mut is_quoted) = (Vec::new(), 0, false);
    for (at, character) in text.char_indices() {
        is_quoted ^= character == '`';
        let may_be_command = start == 0 || text[..start].ends_with(": ");
        if character == ' ' && !is_quoted && !(may_be_command && is_command(&text[start..])) {
            words.push(&text[start..at]);
            start = at + 1;
        }
    }
    words.push(&text[start..]);
    words
}

fn line_width(widths: &[usize]) -> usize {
    let padded = widths.iter().filter(|width| **width > 0).map(|width| width + GAP.len());
    padded.sum::<usize>().saturating_sub(GAP.len())
}
