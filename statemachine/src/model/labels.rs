//! Validates labels and other attributes. Records and selectors accept the same keys.

use super::kinds::{ATTRIBUTES_MAX, Attributes};
use crate::Rejection;

/// Maximum length of a key and of a value, in bytes.
const ATTRIBUTE_BYTES_MAX: usize = 256;

/// Checks the number of attributes and the form of each key and value.
///
/// # Errors
/// [`Rejection::InvalidArgument`] naming the field and the key.
pub fn check_attributes(field: &'static str, attributes: &Attributes) -> Result<(), Rejection> {
    if attributes.len() > ATTRIBUTES_MAX {
        return Err(Rejection::invalid(
            field,
            format!("{} are over the limit of {ATTRIBUTES_MAX}", attributes.len()),
        ));
    }
    for (key, value) in attributes.iter() {
        check_attribute_key(field, key)?;
        if value.len() > ATTRIBUTE_BYTES_MAX || has_control(value) {
            return Err(Rejection::invalid(
                field,
                format!("the value of `{key}` must be at most {ATTRIBUTE_BYTES_MAX} bytes without control characters"),
            ));
        }
    }
    Ok(())
}

fn has_control(text: &str) -> bool {
    // Without an early exit, the loop over ASCII is vectorised.
    let is_printable_ascii = text.bytes().fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
    !is_printable_ascii && text.chars().any(char::is_control)
}

/// Checks one key: letters, digits, `.`, `_`, `-`, `/`, starting and ending with a letter or digit.
///
/// # Errors
/// [`Rejection::InvalidArgument`] naming the field and the key.
pub fn check_attribute_key(field: &'static str, key: &str) -> Result<(), Rejection> {
    let edge = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
    let inner = |b: &u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-' | b'/');
    let bytes = key.as_bytes();
    if key.len() <= ATTRIBUTE_BYTES_MAX && edge(bytes.first()) && edge(bytes.last()) && bytes.iter().all(inner) {
        return Ok(());
    }
    let shown: String = key.chars().take(80).flat_map(char::escape_default).collect();
    Err(Rejection::invalid(
        field,
        format!(
            "`{shown}` is not a valid key: 1 to {ATTRIBUTE_BYTES_MAX} characters of A-Z, a-z, 0-9, `.`, `_`, `-`, `/`, starting and ending with a letter or digit"
        ),
    ))
}
