//! Fast path that writes JSON directly from a message's encoded bytes.
//!
//! [`proto::json`] decodes a message into dynamic values first, which dominates the cost for watches. This module reads
//! the bytes field by field, using shapes built once from the contract's descriptors. Rare cases (fixed-width numbers,
//! packed lists, duplicate fields) fall back to that slow path. A test with random messages checks that both paths
//! produce the same text.

use std::{
    collections::HashMap,
    ops::{Range, RangeInclusive},
    sync::LazyLock,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use prost::{
    Message as _,
    encoding::{WireType, decode_key, decode_varint},
};
use prost_reflect::{DynamicMessage, MessageDescriptor};
use proto::json;

/// The seconds since 1970 that JSON can show: the years 1 to 9999.
const TIMES: RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;

/// The shapes of the contract's messages.
static SHAPES: LazyLock<Shapes> = LazyLock::new(Shapes::from_contract);

struct Shapes {
    all: Vec<Shape>,
    by_name: HashMap<String, usize>,
}

enum Shape {
    /// A message of the contract: its fields in the order in which they are written.
    Fields(Vec<Field>),
    /// A timestamp, which has a special JSON form.
    Time,
    /// Any other well-known type. These are rare, so the slow path writes them.
    WellKnown(MessageDescriptor),
}

struct Field {
    number: u32,
    /// The quoted name, with the colon.
    name: Vec<u8>,
    kind: Kind,
    cardinality: Cardinality,
    oneof: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cardinality {
    /// Omitted if absent.
    Optional,
    /// Written with its default if absent.
    One,
    List,
    /// A map with string keys; `kind` is the kind of its values.
    Map,
}

enum Kind {
    Bool,
    I32,
    I64,
    U32,
    U64,
    Text,
    Bytes,
    /// An enum, with each value's quoted name.
    Enum(Vec<(i32, Vec<u8>)>),
    Message(usize),
    /// A kind that only the slow path supports.
    Unsupported,
}

/// A field's value in wire form.
#[derive(Clone, Copy)]
enum RawValue<'w> {
    Number(u64),
    Bytes(&'w [u8]),
}

/// Writes the encoded message `wire` as JSON. Returns `None` if it needs the slow path; discard `out` in that case.
pub(crate) fn write(descriptor: &MessageDescriptor, wire: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let shape = *SHAPES.by_name.get(descriptor.full_name())?;
    let mut writer = Writer {
        stack: Vec::with_capacity(64),
        out,
    };
    writer.message(shape, wire)
}

impl Shapes {
    fn from_contract() -> Self {
        let messages: Vec<_> = proto::pool().all_messages().collect();
        let named = messages.iter().enumerate();
        let by_name: HashMap<String, usize> = named
            .map(|(at, message)| (message.full_name().to_owned(), at))
            .collect();
        let all = messages
            .into_iter()
            .map(|message| Shape::of(message, &by_name))
            .collect();
        Self { all, by_name }
    }
}

impl Shape {
    fn of(message: MessageDescriptor, by_name: &HashMap<String, usize>) -> Self {
        if message.full_name() == "google.protobuf.Timestamp" {
            return Self::Time;
        }
        if message.package_name() == "google.protobuf" {
            return Self::WellKnown(message);
        }
        let oneofs: Vec<_> = message.oneofs().collect();
        let fields = message.fields().map(|field| {
            let (kind, many) = match (field.kind(), field.is_map()) {
                (prost_reflect::Kind::Message(entry), true) => {
                    let has_string_keys = entry.map_entry_key_field().kind() == prost_reflect::Kind::String;
                    let value = Kind::of(entry.map_entry_value_field().kind(), by_name);
                    (
                        if has_string_keys { value } else { Kind::Unsupported },
                        Cardinality::Map,
                    )
                }
                (kind, _) if field.is_list() => (Kind::of(kind, by_name), Cardinality::List),
                (kind, _) if field.supports_presence() => (Kind::of(kind, by_name), Cardinality::Optional),
                (kind, _) => (Kind::of(kind, by_name), Cardinality::One),
            };
            let oneof = field.containing_oneof();
            Field {
                number: field.number(),
                name: format!("\"{}\":", field.json_name()).into_bytes(),
                kind,
                cardinality: many,
                oneof: oneof.and_then(|oneof| oneofs.iter().position(|one| *one == oneof)),
            }
        });
        Self::Fields(fields.collect())
    }
}

impl Kind {
    fn of(kind: prost_reflect::Kind, by_name: &HashMap<String, usize>) -> Self {
        use prost_reflect::Kind as Of;
        match kind {
            Of::Bool => Self::Bool,
            Of::Int32 => Self::I32,
            Of::Int64 => Self::I64,
            Of::Uint32 => Self::U32,
            Of::Uint64 => Self::U64,
            Of::String => Self::Text,
            Of::Bytes => Self::Bytes,
            Of::Enum(descriptor) => {
                let words = descriptor.values().map(|value| {
                    let word = format!("\"{}\"", value.name()).into_bytes();
                    (value.number(), word)
                });
                Self::Enum(words.collect())
            }
            Of::Message(descriptor) => by_name
                .get(descriptor.full_name())
                .map_or(Self::Unsupported, |at| Self::Message(*at)),
            Of::Double
            | Of::Float
            | Of::Sint32
            | Of::Sint64
            | Of::Fixed32
            | Of::Fixed64
            | Of::Sfixed32
            | Of::Sfixed64 => Self::Unsupported,
        }
    }
}

struct Writer<'w, 'o> {
    /// A stack of parsed fields: those of the enclosing messages, then those of the current one.
    stack: Vec<(u32, RawValue<'w>)>,
    out: &'o mut Vec<u8>,
}

impl<'w> Writer<'w, '_> {
    fn message(&mut self, shape: usize, wire: &'w [u8]) -> Option<()> {
        match SHAPES.all.get(shape)? {
            Shape::Fields(fields) => {
                let base = self.stack.len();
                self.read(wire)?;
                let written = self.fields(fields, base);
                self.stack.truncate(base);
                written
            }
            Shape::Time => {
                let time = prost_types::Timestamp::decode(wire).ok()?;
                self.time(time)
            }
            Shape::WellKnown(descriptor) => {
                let message = DynamicMessage::decode(descriptor.clone(), wire).ok()?;
                json::write(&message, self.out).ok()
            }
        }
    }

    /// Parses the fields of a message onto the stack.
    fn read(&mut self, mut wire: &'w [u8]) -> Option<()> {
        while !wire.is_empty() {
            let (number, form) = decode_key(&mut wire).ok()?;
            let raw = match form {
                WireType::Varint => RawValue::Number(decode_varint(&mut wire).ok()?),
                WireType::LengthDelimited => {
                    let length = usize::try_from(decode_varint(&mut wire).ok()?).ok()?;
                    let (bytes, rest) = wire.split_at_checked(length)?;
                    wire = rest;
                    RawValue::Bytes(bytes)
                }
                WireType::SixtyFourBit | WireType::ThirtyTwoBit | WireType::StartGroup | WireType::EndGroup => {
                    return None;
                }
            };
            self.stack.push((number, raw));
        }
        Some(())
    }

    fn fields(&mut self, fields: &[Field], base: usize) -> Option<()> {
        let end = self.stack.len();
        // Encoders write fields in the order of their numbers, which is the order here.
        let (mut at, mut first, mut oneofs) = (base, true, 0_u64);
        self.out.push(b'{');
        for field in fields {
            let begin = at;
            while at < end && self.stack.get(at)?.0 == field.number {
                at += 1;
            }
            let value = self.stack.get(begin..at)?.first().map(|(_, raw)| *raw);
            // Duplicate values must be merged, which the slow path does.
            if at - begin > 1 && matches!(field.cardinality, Cardinality::One | Cardinality::Optional) {
                return None;
            }
            if let (Some(oneof), Some(_)) = (field.oneof, value) {
                let bit = 1_u64.checked_shl(u32::try_from(oneof).ok()?)?;
                if oneofs & bit != 0 {
                    return None;
                }
                oneofs |= bit;
            }
            let unset = matches!(&field.kind, Kind::Enum(_)) && matches!(value, None | Some(RawValue::Number(0)));
            match field.cardinality {
                Cardinality::Optional if value.is_none() || unset => continue,
                Cardinality::One if unset => continue,
                Cardinality::Optional | Cardinality::One | Cardinality::List | Cardinality::Map => {}
            }
            if !std::mem::take(&mut first) {
                self.out.push(b',');
            }
            self.out.extend_from_slice(&field.name);
            match field.cardinality {
                Cardinality::Optional | Cardinality::One => self.value(&field.kind, value)?,
                Cardinality::List => self.list(&field.kind, begin..at)?,
                Cardinality::Map => self.map(&field.kind, begin..at)?,
            }
        }
        self.out.push(b'}');
        // Leftover fields are out of order or from a newer release.
        (at == end).then_some(())
    }

    fn list(&mut self, kind: &Kind, found: Range<usize>) -> Option<()> {
        self.out.push(b'[');
        let begin = found.start;
        for at in found {
            if at > begin {
                self.out.push(b',');
            }
            let (_, raw) = *self.stack.get(at)?;
            self.value(kind, Some(raw))?;
        }
        self.out.push(b']');
        Some(())
    }

    fn map(&mut self, kind: &Kind, found: Range<usize>) -> Option<()> {
        let mut entries: Vec<(&'w str, Option<RawValue<'w>>)> = Vec::with_capacity(found.len());
        for at in found {
            let (_, raw) = *self.stack.get(at)?;
            let RawValue::Bytes(entry) = raw else { return None };
            let inner = self.stack.len();
            self.read(entry)?;
            let (mut key, mut value) = ("", None);
            for (number, raw) in self.stack.drain(inner..) {
                match (number, raw) {
                    (1, RawValue::Bytes(bytes)) => key = std::str::from_utf8(bytes).ok()?,
                    (2, raw) => value = Some(raw),
                    _ => return None,
                }
            }
            entries.push((key, value));
        }
        // Another encoder may not have sorted the keys. A duplicate key needs the slow path.
        entries.sort_by_key(|(key, _)| *key);
        if entries
            .windows(2)
            .any(|two| matches!(two, [(one, _), (other, _)] if one == other))
        {
            return None;
        }
        self.out.push(b'{');
        for (at, (key, value)) in entries.into_iter().enumerate() {
            if at > 0 {
                self.out.push(b',');
            }
            self.json(key)?;
            self.out.push(b':');
            self.value(kind, value)?;
        }
        self.out.push(b'}');
        Some(())
    }

    /// Writes a value, or the default of its kind.
    fn value(&mut self, kind: &Kind, raw: Option<RawValue<'w>>) -> Option<()> {
        let number = match raw {
            None => Some(0),
            Some(RawValue::Number(number)) => Some(number),
            Some(RawValue::Bytes(_)) => None,
        };
        let bytes = match raw {
            None => Some(&[][..]),
            Some(RawValue::Bytes(bytes)) => Some(bytes),
            Some(RawValue::Number(_)) => None,
        };
        match kind {
            Kind::Bool => self.json(&(number? != 0)),
            // Protobuf readers truncate to the low 32 bits.
            Kind::I32 => self.json(&(number? as i32)),
            Kind::I64 => self.json(&(number? as i64)),
            Kind::U32 => self.json(&(number? as u32)),
            Kind::U64 => self.json(&number?),
            Kind::Text => self.json(std::str::from_utf8(bytes?).ok()?),
            Kind::Bytes => self.json(&BASE64_STANDARD.encode(bytes?)),
            Kind::Enum(words) => {
                let number = number? as i32;
                match words.iter().find(|(value, _)| *value == number) {
                    Some((_, word)) => self.out.extend_from_slice(word),
                    None => self.json(&number)?,
                }
                Some(())
            }
            Kind::Message(shape) => self.message(*shape, bytes?),
            Kind::Unsupported => None,
        }
    }

    /// Writes RFC 3339 as `prost_types` does: in UTC, with 0, 3, 6 or 9 fractional digits. Each record has two
    /// timestamps, and the standard formatter would take longer for them than for all other fields.
    fn time(&mut self, time: prost_types::Timestamp) -> Option<()> {
        if !TIMES.contains(&time.seconds) {
            return None;
        }
        let nanos = u32::try_from(time.nanos).ok().filter(|nanos| *nanos < 1_000_000_000)?;
        let second = u32::try_from(time.seconds.rem_euclid(86_400)).ok()?;
        let (year, month, day) = date(time.seconds.div_euclid(86_400))?;
        let (hour, minute, second) = (second / 3_600, second / 60 % 60, second % 60);
        self.out.push(b'"');
        for (number, digits, end) in [
            (year, 4, b'-'),
            (month, 2, b'-'),
            (day, 2, b'T'),
            (hour, 2, b':'),
            (minute, 2, b':'),
        ] {
            self.digits(number, digits);
            self.out.push(end);
        }
        self.digits(second, 2);
        if nanos > 0 {
            let (fraction, digits) = match nanos {
                _ if nanos % 1_000_000 == 0 => (nanos / 1_000_000, 3),
                _ if nanos % 1_000 == 0 => (nanos / 1_000, 6),
                _ => (nanos, 9),
            };
            self.out.push(b'.');
            self.digits(fraction, digits);
        }
        self.out.extend_from_slice(b"Z\"");
        Some(())
    }

    /// Writes the last `digits` digits of a number, at most nine.
    fn digits(&mut self, mut number: u32, digits: usize) {
        let mut text = [b'0'; 9];
        for place in text.iter_mut().take(digits).rev() {
            *place += (number % 10) as u8;
            number /= 10;
        }
        self.out.extend(text.iter().take(digits));
    }

    fn json<T: serde::Serialize + ?Sized>(&mut self, value: &T) -> Option<()> {
        serde_json::to_writer(&mut *self.out, value).ok()
    }
}

/// Converts days since 1970-01-01 to year, month and day in the proleptic Gregorian calendar. Years start on 1 March,
/// so that the leap day comes last, and are grouped in 400-year eras of equal length. See `civil_from_days` in Howard
/// Hinnant's "chrono-Compatible Low-Level Date Algorithms".
fn date(days: i64) -> Option<(u32, u32, u32)> {
    const ERA: i64 = 146_097;
    let days = days.checked_add(719_468)?;
    let (era, day_of_era) = (days.div_euclid(ERA), days.rem_euclid(ERA));
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    // Counted from March, month lengths repeat every five months.
    let from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * from_march + 2) / 5 + 1;
    let month = if from_march < 10 {
        from_march + 3
    } else {
        from_march - 9
    };
    let year = era * 400 + year_of_era + i64::from(month <= 2);
    let number = |value: i64| u32::try_from(value).ok();
    Some((number(year)?, number(month)?, number(day)?))
}

#[cfg(test)]
mod tests;
