//! The lines that begin and end the blocks of a PEM file: `-----BEGIN CERTIFICATE-----`.

/// One boundary.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Boundary {
    /// True for `BEGIN`, false for `END`.
    pub(super) begins: bool,
    pub(super) label: String,
    /// Its start offset.
    pub(super) start: usize,
    /// Its exclusive end offset.
    pub(super) end: usize,
}

/// The last words of labels. A line with one of them counts as a boundary, however many dashes it has.
const KINDS: [&str; 7] = ["CERTIFICATE", "KEY", "REQUEST", "PARAMETERS", "CRL", "PKCS7", "CMS"];

/// Returns every boundary of a text, in order. In joined files, two boundaries may share their dashes.
///
/// # Errors
/// The offset of a truncated boundary, and the error message.
pub(super) fn find_all(text: &str) -> Result<Vec<Boundary>, (usize, String)> {
    let mut boundaries = Vec::new();
    let mut offset = 0;
    while let Some((start, end)) = find_dashes(text, offset) {
        offset = end;
        let line = text[end..].lines().next().unwrap_or_default();
        let word = line.trim_start();
        let begins = match word.get(..5).unwrap_or_default().to_ascii_uppercase().as_str() {
            "BEGIN" => true,
            begun if begun.starts_with("END ") => false,
            _ => continue,
        };
        let label_start = if begins { 5 } else { 3 };
        let rest = &word[label_start..];
        let raw_label = rest.find(is_dash).map_or(rest, |dash| &rest[..dash]);
        let label = raw_label.trim().to_ascii_uppercase();
        let has_known_label = KINDS.iter().any(|kind| label.ends_with(kind)) && end - start > 1;
        let is_closed = raw_label.len() < rest.len();
        let is_exact = &text[start..end] == "-----" && is_closed && raw_label.trim() == label && !label.is_empty();
        if !has_known_label && !is_exact {
            // Words between dashes, as in a comment.
            continue;
        }
        if !is_closed {
            return Err((start, truncated_message(&label)));
        }
        let label_end = end + (line.len() - word.len()) + label_start + raw_label.len();
        let (closing, closed) = find_dashes(text, label_end).unwrap_or((label_end, label_end));
        if text[closed..].is_empty() && closed - closing < 5 {
            // The file may be truncated.
            return Err((start, truncated_message(&label)));
        }
        // Rescans the closing dashes, because another boundary may begin with them.
        offset = label_end;
        boundaries.push(Boundary {
            begins,
            label,
            start,
            end: closed,
        });
    }
    Ok(boundaries)
}

fn truncated_message(label: &str) -> String {
    format!("the line of `{label}` is cut off: it has to end in `-----`")
}

/// Returns start and end of the next run of dashes, including the typographic ones of word processors.
fn find_dashes(text: &str, from: usize) -> Option<(usize, usize)> {
    let start = from + text[from..].find(is_dash)?;
    let length = text[start..].find(|c| !is_dash(c)).unwrap_or(text.len() - start);
    Some((start, start + length))
}

fn is_dash(character: char) -> bool {
    matches!(character, '-' | '\u{2010}'..='\u{2015}' | '\u{2212}')
}
