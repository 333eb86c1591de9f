//! Layout of a table that is wider than the terminal. No value is lost: a cell without room follows its row as `name: value`.

use super::{Text, display_width};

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
                text.push_str(&self.wrap_below_row(name, cell));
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

    /// Wraps `name: value` at blanks. A word is never split, so that it can be copied.
    fn wrap_below_row(&self, name: &str, cell: &Text) -> String {
        let mut text = format!("{GAP}{name}:");
        let mut used = text.len();
        for word in cell.paint(false).split(' ') {
            let width = 1 + display_width(word);
            if used + width > self.terminal_width {
                text.push_str("\n   ");
                used = 3;
            }
            text.push(' ');
            text.push_str(word);
            used += width;
        }
        text + "\n"
    }
}

fn line_width(widths: &[usize]) -> usize {
    let padded = widths.iter().filter(|width| **width > 0).map(|width| width + GAP.len());
    padded.sum::<usize>().saturating_sub(GAP.len())
}
