//! Text files as editors and shells save them.

use std::{
    borrow::Cow,
    fs::File,
    io::{self, BufRead, BufReader, Cursor, Read as _},
    path::Path,
};

/// The error for a file that is neither UTF-8 nor UTF-16.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not UTF-8 text: save the file as UTF-8")]
pub struct NotText {
    /// The line, from 1.
    pub line: usize,
}

/// Decodes UTF-8, with or without a byte-order mark, and UTF-16 as Windows writes it.
///
/// # Errors
/// [`NotText`] for every other encoding.
pub fn decode(file: &[u8]) -> Result<Cow<'_, str>, NotText> {
    if let Some(text) = decode_utf16(file) {
        return text.map(Cow::Owned).ok_or(NotText { line: 1 });
    }
    let file = file.strip_prefix(b"\xef\xbb\xbf").unwrap_or(file);
    std::str::from_utf8(file).map(Cow::Borrowed).map_err(|error| {
        let before = file.get(..error.valid_up_to()).unwrap_or_default();
        NotText {
            line: before.iter().filter(|byte| **byte == b'\n').count() + 1,
        }
    })
}

/// Opens a text file that is read line by line, since it may be long. UTF-16 is decoded whole.
///
/// # Errors
/// The file cannot be read, or is damaged UTF-16.
pub fn open(path: &Path) -> io::Result<Box<dyn BufRead>> {
    let mut file = BufReader::new(File::open(path)?);
    if decode_utf16(file.fill_buf()?).is_none() {
        return Ok(Box::new(file));
    }
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let text = decode(&bytes).map_err(io::Error::other)?;
    Ok(Box::new(Cursor::new(text.into_owned())))
}

/// Decodes a file in which only ASCII matters. Invalid bytes are replaced.
pub(crate) fn decode_lossy(file: &[u8]) -> Cow<'_, str> {
    decode(file).unwrap_or_else(|_| String::from_utf8_lossy(file))
}

/// Decodes a UTF-16 file. Returns `None` if the bytes look like another encoding, and `Some(None)` if they are damaged.
fn decode_utf16(file: &[u8]) -> Option<Option<String>> {
    let (little, body) = match file {
        [0xff, 0xfe, body @ ..] => (true, body),
        [0xfe, 0xff, body @ ..] => (false, body),
        // There is no byte-order mark, but the first two characters are ASCII.
        [1..=0x7f, 0, 1..=0x7f, 0, ..] => (true, file),
        [0, 1..=0x7f, 0, 1..=0x7f, ..] => (false, file),
        _ => return None,
    };
    let (pairs, []) = body.as_chunks::<2>() else {
        return Some(None);
    };
    let units = pairs.iter().map(|pair| match little {
        true => u16::from_le_bytes(*pair),
        false => u16::from_be_bytes(*pair),
    });
    Some(char::decode_utf16(units).collect::<Result<_, _>>().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wide(text: &str, mark: bool, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let mark = mark.then_some(0xfeff);
        mark.into_iter().chain(text.encode_utf16()).flat_map(bytes).collect()
    }

    #[test]
    fn every_encoding_that_a_file_marks_is_read() {
        let text = "endpoints = [\"grün\"]\r\n";
        let marked = format!("\u{feff}{text}");
        for file in [text.as_bytes(), marked.as_bytes()] {
            assert_eq!(decode(file).as_deref(), Ok(text));
        }
        for mark in [true, false] {
            for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
                assert_eq!(decode(&wide(text, mark, bytes)).as_deref(), Ok(text), "mark: {mark}");
            }
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn other_encodings_are_refused_with_the_line() {
        assert_eq!(decode(b"a = 1\nb = \"gr\xfcn\"\n"), Err(NotText { line: 2 }));
        assert_eq!(decode(b"\xff\xfea\0b"), Err(NotText { line: 1 }));
        assert_eq!(decode(b"\xff\xfe\0\xd8"), Err(NotText { line: 1 }), "half a character");
    }
}
