//! Reads a key from a string in a JSON body. Many servers parse JSON whatever its `Content-Type`, so this does too.

use std::fmt;

use http::{
    HeaderMap,
    header::{CONTENT_ENCODING, CONTENT_TYPE},
};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::{FoundKey, Read};
use crate::http::replay::KEPT_BYTES_MAX;

/// The string at a pointer, or the reason why servers might read different ones there.
type PointedString = Result<Option<String>, &'static str>;

pub(super) fn in_body(tokens: &[String], headers: &HeaderMap, body: Option<&[u8]>) -> Read {
    let body = body.ok_or("a lookup has no body. Send the request to an agent or a proxy")?;
    if body.is_empty() {
        return Ok(None);
    }
    if body.len() > KEPT_BYTES_MAX {
        return Err("the body is over 64 KiB. Send a shorter one, or put the key into the path or a header");
    }
    check_headers(headers, body)?;

    let invalid = "the body is not one JSON value in UTF-8. Send valid JSON, without a byte order mark";
    let mut parser = serde_json::Deserializer::from_str(str::from_utf8(body).map_err(|_| invalid)?);
    let found = Lookup(tokens).deserialize(&mut parser).map_err(|_| invalid)?;
    parser.end().map_err(|_| invalid)?;
    Ok(found?.map(|key| FoundKey::certain(key.into_bytes())))
}

/// Fails if the headers could make a server read the body as something else than it is.
fn check_headers(headers: &HeaderMap, body: &[u8]) -> Result<(), &'static str> {
    if headers
        .get_all(CONTENT_ENCODING)
        .iter()
        .any(|coding| coding != "identity")
    {
        return Err("the body is compressed. Send it without Content-Encoding");
    }

    for kind in headers.get_all(CONTENT_TYPE) {
        let kind = String::from_utf8_lossy(kind.as_bytes()).to_ascii_lowercase();
        let mut charsets = kind.split("charset").skip(1);
        if !charsets.all(|rest| rest.trim_start_matches([' ', '=', '"']).starts_with("utf-8")) {
            return Err("the body has another character set than UTF-8. Send it as UTF-8");
        }
        // `curl -d` calls every body a form. It has no fields of a form unless it has `=`.
        if (kind.contains("x-www-form-urlencoded") || kind.contains("multipart/")) && body.contains(&b'=') {
            return Err("some servers would read the body as a form. Send it with Content-Type: application/json");
        }
    }
    Ok(())
}

/// Returns true if Go or .NET might take one member's name for the other.
fn is_same_name(name: &str, other: &str) -> bool {
    // Unicode folds these two characters into ASCII.
    let fold = |character| match character {
        '\u{17f}' => 's',
        '\u{212a}' => 'k',
        _ => char::to_ascii_lowercase(&character),
    };
    name.chars().map(fold).eq(other.chars().map(fold))
}

/// Follows the rest of a pointer through one value. A parsed tree would hide a repeated member.
struct Lookup<'a>(&'a [String]);

impl Lookup<'_> {
    /// Returns the result for a value that is no string, and has no member for the pointer.
    fn at_other_value(&self) -> PointedString {
        if self.0.is_empty() {
            return Err("it is no string, and servers differ on other values. Put the key in quotes");
        }
        Ok(None)
    }
}

impl<'de> DeserializeSeed<'de> for Lookup<'_> {
    type Value = PointedString;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<PointedString, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Lookup<'_> {
    type Value = PointedString;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<PointedString, E> {
        Ok(Ok(self.0.is_empty().then(|| text.to_owned())))
    }

    fn visit_unit<E: Error>(self) -> Result<PointedString, E> {
        Ok(Ok(None))
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<PointedString, E> {
        Ok(self.at_other_value())
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<PointedString, E> {
        Ok(self.at_other_value())
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<PointedString, E> {
        Ok(self.at_other_value())
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<PointedString, E> {
        Ok(self.at_other_value())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<PointedString, A::Error> {
        let mut found = None;
        while let Some(name) = members.next_key::<String>()? {
            match self.0.split_first() {
                Some((token, rest)) if name == *token && found.is_none() => {
                    found = Some(members.next_value_seed(Lookup(rest))?);
                    continue;
                }
                Some((token, _)) if is_same_name(token, &name) => {
                    found = Some(Err(
                        "a field is repeated, or its name has other capitals. Send it once, as the rule spells it",
                    ));
                }
                Some(_) | None => {}
            }
            members.next_value::<IgnoredAny>()?;
        }
        Ok(found.unwrap_or_else(|| self.at_other_value()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<PointedString, A::Error> {
        let found = match self.0.split_first() {
            Some((token, rest)) => match token.parse::<usize>() {
                Ok(index) if index.to_string() == *token => item_at(index, rest, &mut items)?,
                _ => Err("the body has a list, such as a batch, which may name several keys. Send one at a time"),
            },
            None => self.at_other_value(),
        };
        while items.next_element::<IgnoredAny>()?.is_some() {}
        Ok(found)
    }
}

fn item_at<'de, A: SeqAccess<'de>>(index: usize, rest: &[String], items: &mut A) -> Result<PointedString, A::Error> {
    for _ in 0..index {
        if items.next_element::<IgnoredAny>()?.is_none() {
            return Ok(Ok(None));
        }
    }
    Ok(items.next_element_seed(Lookup(rest))?.unwrap_or(Ok(None)))
}
