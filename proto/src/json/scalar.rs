//! Parses single values from text: a JSON string or number, a path segment or a query parameter.

use std::{str::FromStr, time::Duration};

use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE, BASE64_URL_SAFE_NO_PAD},
};
use prost_reflect::{DynamicMessage, EnumDescriptor, Kind, MessageDescriptor, Value};

use super::{Error, escape_for_error};

/// Largest integer that may have a fraction or an exponent. A larger one may have been rounded to its neighbour.
const FLOAT_INTEGER_MAX: f64 = 1e15;

/// Parser for durations that are not in proto JSON's form, `1.5s`. Its error describes the forms that it accepts.
pub type DurationParser = fn(&str) -> Result<Duration, &'static str>;

/// Refuses every duration that is not in proto JSON's form.
pub(super) const SECONDS_ONLY: DurationParser = |_| Err("a duration in seconds such as `1.5s`");

/// Reads one value of a field from text. Surrounding blanks are ignored, unless the field is a string.
///
/// # Errors
/// The text is not a value of that kind.
pub fn scalar(kind: &Kind, text: &str) -> Result<Value, Error> {
    scalar_with(kind, text, SECONDS_ONLY)
}

/// Reads one value of a field from text, with a parser for other forms of durations.
///
/// # Errors
/// The text is not a value of that kind.
pub fn scalar_with(kind: &Kind, given: &str, durations: DurationParser) -> Result<Value, Error> {
    let text = given.trim_ascii();
    match kind {
        Kind::Bool => parse(&text.to_ascii_lowercase(), "true or false").map(Value::Bool),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => integer(text, "a 32-bit integer").map(Value::I32),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => integer(text, "a 64-bit integer").map(Value::I64),
        Kind::Uint32 | Kind::Fixed32 => integer(text, "an integer from 0 to 4294967295").map(Value::U32),
        Kind::Uint64 | Kind::Fixed64 => integer(text, "a non-negative integer").map(Value::U64),
        Kind::Float => parse(text, "a number").map(Value::F32),
        Kind::Double => parse(text, "a number").map(Value::F64),
        Kind::String => Ok(Value::String(given.to_owned())),
        Kind::Bytes => [
            BASE64_STANDARD,
            BASE64_STANDARD_NO_PAD,
            BASE64_URL_SAFE,
            BASE64_URL_SAFE_NO_PAD,
        ]
        .iter()
        .find_map(|engine| engine.decode(text).ok())
        .map(|bytes| Value::Bytes(bytes.into()))
        .ok_or_else(|| Error::new("expected base64")),
        Kind::Enum(descriptor) => enum_number(descriptor, text).map(Value::EnumNumber),
        Kind::Message(descriptor) => match descriptor.full_name() {
            "google.protobuf.Timestamp" => {
                let form = "an RFC 3339 time such as `2026-01-31T09:30:00Z`";
                let time: prost_types::Timestamp = parse(&text.to_ascii_uppercase(), form)?;
                to_dynamic_value(descriptor, &time)
            }
            "google.protobuf.Duration" => to_dynamic_value(descriptor, &duration(text, durations)?),
            _ => Err(Error::new("cannot be given as text")),
        },
    }
}

pub(super) fn to_dynamic_value(descriptor: &MessageDescriptor, message: &impl prost::Message) -> Result<Value, Error> {
    let mut dynamic = DynamicMessage::new(descriptor.clone());
    dynamic
        .transcode_from(message)
        .map_err(|error| Error::new(error.to_string()))?;
    Ok(Value::Message(dynamic))
}

fn expected(form: &str, text: &str) -> Error {
    Error::new(format!("expected {form}, found `{}`", escape_for_error(text)))
}

fn parse<T: FromStr>(text: &str, form: &str) -> Result<T, Error> {
    text.parse().map_err(|_| expected(form, text))
}

/// Parses an integer, which proto JSON may also write as `100.0` or `1e2`.
fn integer<T: FromStr>(text: &str, form: &str) -> Result<T, Error> {
    parse(text, form).or_else(|error| match text.parse::<f64>() {
        Ok(number) if number.fract() != 0.0 => Err(error),
        Ok(number) if number.abs() > FLOAT_INTEGER_MAX && text.contains(['.', 'e', 'E']) => {
            Err(expected(&format!("{form}, in plain digits if it is above 1e15"), text))
        }
        // Adding zero turns -0 into 0.
        Ok(number) if number.abs() <= FLOAT_INTEGER_MAX => (number + 0.0).to_string().parse().map_err(|_| error),
        _ => Err(error),
    })
}

fn duration(text: &str, durations: DurationParser) -> Result<prost_types::Duration, Error> {
    text.parse().or_else(|_| {
        let duration = durations(text).map_err(|form| expected(form, text))?;
        duration.try_into().map_err(|_| expected("a shorter duration", text))
    })
}

/// Finds an enum's value by name, in any case, or by number. An unknown number is refused: it would act as "not given".
fn enum_number(descriptor: &EnumDescriptor, text: &str) -> Result<i32, Error> {
    let found = descriptor
        .values()
        .find(|value| value.name().eq_ignore_ascii_case(text))
        .or_else(|| descriptor.get_value(integer(text, "a number").ok()?));
    found.map(|value| value.number()).ok_or_else(|| {
        let words: Vec<_> = descriptor
            .values()
            .filter(|v| v.number() != 0)
            .map(|v| v.name().to_owned())
            .collect();
        Error::new(format!("`{}` is none of {}", escape_for_error(text), words.join(", ")))
    })
}
