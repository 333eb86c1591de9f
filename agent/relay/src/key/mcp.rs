//! Gives a value in one of MCP's headers, such as `Mcp-Param-Notebook`, a single spelling.
//!
//! A client must write a value as `=?base64?…?=` if a header cannot hold it, and may write any other value so too.
//! The spelling that counts is the plain one, if there is one.

use std::borrow::Cow;

use base64::{Engine as _, engine::general_purpose::STANDARD};

const PREFIX: &[u8] = b"=?base64?";
const SUFFIX: &[u8] = b"?=";

pub(super) fn is_mcp_header(name: &str) -> bool {
    name == "mcp-name" || name.starts_with("mcp-param-")
}

pub(super) fn spelling_of(value: &[u8]) -> Result<Cow<'_, [u8]>, &'static str> {
    if !looks_encoded(value) {
        let why = "MCP allows only printable ASCII here. Write the value as =?base64?…?=";
        return is_plain(value).then_some(value.into()).ok_or(why);
    }

    // Many decoders accept a missing padding, or stray bits in the last character. This one does not.
    let encoded = value.strip_prefix(PREFIX).and_then(|rest| rest.strip_suffix(SUFFIX));
    let decoded = encoded.and_then(|encoded| STANDARD.decode(encoded).ok());
    let decoded = decoded.filter(|decoded| str::from_utf8(decoded).is_ok());
    let decoded = decoded.ok_or("write =?base64? in lower case, and then UTF-8 in standard base64 with its padding")?;
    Ok(if is_plain(&decoded) && !looks_encoded(&decoded) {
        decoded.into()
    } else {
        value.into()
    })
}

fn looks_encoded(value: &[u8]) -> bool {
    let start = value.get(..PREFIX.len());
    start.is_some_and(|start| start.eq_ignore_ascii_case(PREFIX)) && value.ends_with(SUFFIX)
}

/// Returns true if a header carries the value unchanged.
fn is_plain(value: &[u8]) -> bool {
    value.trim_ascii() == value && value.iter().all(|byte| matches!(byte, b' '..=b'~' | b'\t'))
}
