//! JSON and YAML output: a message in the contract's form, with fields in their declared order.
//!
//! A document may be printed to a terminal, so control characters are escaped. Parsers still read the same strings.

use std::collections::BTreeSet;

use prost::{Message, Name};
use proto::{json::Json, v1::Problem};
use serde::Serialize;
use serde_json::Value;

use super::is_unsafe;
use crate::failure::Failure;

/// Formats a message as indented JSON, with a final newline.
pub fn pretty<M: Message + Name>(message: &M) -> Result<String, Failure> {
    let message = proto::json::dynamic(message).map_err(format_failure)?;
    document(&Json(&message))
}

/// Formats a message as one line of JSON, with a final newline.
pub fn line<M: Message + Name>(message: &M) -> Result<String, Failure> {
    let message = proto::json::dynamic(message).map_err(format_failure)?;
    document_line(&Json(&message))
}

/// Formats any serializable value as indented JSON, with a final newline.
pub fn document(document: &impl Serialize) -> Result<String, Failure> {
    let text = serde_json::to_string_pretty(document).map_err(format_failure)?;
    Ok(escape(text) + "\n")
}

/// Formats any serializable value as one line of JSON, with a final newline.
pub fn document_line(document: &impl Serialize) -> Result<String, Failure> {
    let text = serde_json::to_string(document).map_err(format_failure)?;
    Ok(escape(text) + "\n")
}

/// Replaces terminal-unsafe characters with JSON escapes. They occur only inside strings. Raw newlines are indentation,
/// because those in strings are already escaped.
fn escape(json: String) -> String {
    let needs_escape = |character: char| character != '\n' && is_unsafe(character);
    if !json.chars().any(needs_escape) {
        return json;
    }
    let mut out = String::with_capacity(json.len() + 16);
    for character in json.chars() {
        if needs_escape(character) {
            for unit in character.encode_utf16(&mut [0; 2]) {
                out.push_str(&format!("\\u{unit:04x}"));
            }
        } else {
            out.push(character);
        }
    }
    out
}

/// Formats a message as YAML, with a final newline.
pub fn yaml<M: Message + Name>(message: &M) -> Result<String, Failure> {
    let message = proto::json::dynamic(message).map_err(format_failure)?;
    document_yaml(&Json(&message))
}

/// Formats any serializable value as YAML, with a final newline.
pub fn document_yaml(document: &impl Serialize) -> Result<String, Failure> {
    let mut text = serde_saphyr::to_string(document).map_err(format_failure)?;
    // The library escapes only control characters, and the others can be escaped only in double quotes.
    // A NUL before each of them makes it quote the string, and is then replaced with it.
    let is_raw = |character: &char| is_unsafe(*character) && !character.is_control();
    let raw: BTreeSet<char> = text.chars().filter(is_raw).collect();
    if !raw.is_empty() {
        let json = serde_json::to_string(document).map_err(format_failure)?;
        let marked = raw
            .iter()
            .fold(json, |json, raw| json.replace(*raw, &format!("\\u0000{raw}")));
        let marked: Value = serde_json::from_str(&marked).map_err(format_failure)?;
        let quoted = serde_saphyr::to_string(&marked).map_err(format_failure)?;
        text = raw.into_iter().fold(quoted, |quoted, raw| {
            let escape = match u32::from(raw) {
                code @ ..=0xffff => format!("\\u{code:04x}"),
                code => format!("\\U{code:08x}"),
            };
            quoted.replace(&format!("\\0{raw}"), &escape)
        });
    }
    if !text.ends_with('\n') {
        text.push('\n');
    }
    Ok(text)
}

/// Formats a problem document as one line. Omits empty members, except `retryable`.
pub fn problem(problem: &Problem) -> String {
    let mut value = proto::json::to_value(problem).unwrap_or_default();
    if let Value::Object(members) = &mut value {
        members.retain(|name, value| match value {
            Value::Null => false,
            Value::Bool(_) => name == "retryable",
            Value::String(text) => !text.is_empty(),
            Value::Number(number) => number.as_u64() != Some(0),
            Value::Array(items) => !items.is_empty(),
            Value::Object(_) => true,
        });
    }
    escape(value.to_string())
}

fn format_failure(error: impl std::fmt::Display) -> Failure {
    Failure::new(
        "internal",
        format!("cannot format the response: {error}"),
        "use -o table",
    )
}

#[cfg(test)]
mod tests {
    use proto::v1::Peer;

    use super::*;

    #[test]
    fn documents_escape_control_characters_and_round_trip() {
        let all: String = (0..=0xa0)
            .filter_map(char::from_u32)
            .chain("\u{202e}\u{2066}\u{200e}\u{61c}\u{2028}\u{feff}\u{e0041} ä 日 \\u009b".chars())
            .collect();
        let peer = Peer {
            id: "p1".into(),
            role: all.clone(),
            labels: [("a\u{202e}".into(), "two\nlines \\0\u{200b}".into())].into(),
            ..Peer::default()
        };
        let texts = [pretty(&peer), line(&peer), yaml(&peer)].map(|text| text.unwrap_or_default());
        for text in &texts {
            let raw: Vec<char> = text
                .chars()
                .filter(|character| *character != '\n' && is_unsafe(*character))
                .collect();
            assert!(raw.is_empty() && text.contains('ä'), "{raw:?} in {text}");
        }
        for text in &texts[..2] {
            assert!(
                text.contains("\\u007f") && text.contains("\\u009f") && text.contains("\\u202e"),
                "{text}"
            );
            let read: Value = serde_json::from_str(text).unwrap_or_default();
            assert_eq!(read["role"], all.as_str());
        }
        let read: Value = serde_saphyr::from_str(&texts[2]).unwrap();
        assert_eq!(read, proto::json::to_value(&peer).unwrap());
        let problem = problem(&Problem {
            code: "not_found".into(),
            detail: "\u{9b}31m".into(),
            ..Problem::default()
        });
        assert!(problem.contains("\\u009b31m"), "{problem}");
    }
}
