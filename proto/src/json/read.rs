//! Converts JSON to messages. An unknown field is rejected, and the error names it.

use std::collections::HashMap;

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, Value};

use super::{
    Error, escape_for_error,
    scalar::{DurationParser, SECONDS_ONLY, scalar_with, to_dynamic_value},
    tree::{Object, Tree},
};
use crate::names;

impl Object {
    /// Returns true if the object has a member with either name of the field.
    #[must_use]
    pub fn has(&self, field: &FieldDescriptor) -> bool {
        self.0
            .iter()
            .any(|(name, _)| name == field.json_name() || name == field.name())
    }

    /// Converts the object to a message.
    ///
    /// # Errors
    /// As [`super::read`].
    pub fn into_message(self, descriptor: &MessageDescriptor) -> Result<DynamicMessage, Error> {
        self.into_message_with(descriptor, SECONDS_ONLY)
    }

    /// Converts the object to a message, with a parser for other forms of durations.
    ///
    /// # Errors
    /// As [`super::read`].
    pub fn into_message_with(
        self,
        descriptor: &MessageDescriptor,
        durations: DurationParser,
    ) -> Result<DynamicMessage, Error> {
        let mut message = DynamicMessage::new(descriptor.clone());
        let mut seen: Vec<(u32, bool)> = Vec::with_capacity(self.0.len());
        for (name, tree) in self.0 {
            let field = descriptor
                .get_field_by_json_name(&name)
                .or_else(|| descriptor.get_field_by_name(&name))
                .ok_or_else(|| {
                    Error::new(format!(
                        "there is no such field here{}",
                        suggestion_suffix(descriptor, &name)
                    ))
                    .within(&escape_for_error(&name))
                })?;
            let value = field_value(&field, tree, durations).map_err(|error| error.within(field.json_name()))?;
            if let Some((_, was_given)) = seen.iter().find(|(number, _)| *number == field.number()) {
                if was_given.then(|| message.get_field(&field)).as_deref() == value.as_ref() {
                    continue;
                }
                let detail = format!("given twice with different values, also as `{}`", field.name());
                return Err(Error::new(detail).within(field.json_name()));
            }
            seen.push((field.number(), value.is_some()));
            if let Some(oneof) = field.containing_oneof().filter(|_| value.is_some())
                && let Some(other) = oneof.fields().find(|other| message.has_field(other))
            {
                let detail = format!("cannot be given together with `{}`", other.json_name());
                return Err(Error::new(detail).within(field.json_name()));
            }
            if let Some(value) = value {
                message.set_field(&field, value);
            }
        }
        Ok(message)
    }
}

/// Returns an error suffix that suggests the intended field for a misspelt one; empty if none is close.
#[must_use]
pub fn suggestion_suffix(descriptor: &MessageDescriptor, given: &str) -> String {
    let fields: Vec<FieldDescriptor> = descriptor.fields().collect();
    match names::suggest_among(given, fields.iter().map(FieldDescriptor::json_name)) {
        Some(field) => format!(": `{field}` is meant"),
        None => String::new(),
    }
}

fn field_value(field: &FieldDescriptor, tree: Tree, durations: DurationParser) -> Result<Option<Value>, Error> {
    let kind = field.kind();
    match tree {
        // As in every proto JSON reader, null means that the field is absent.
        Tree::Null => Ok(None),
        Tree::List(items) if field.is_list() => {
            let read =
                |(at, item)| value(&kind, item, durations).map_err(|error: Error| error.within(&format!("[{at}]")));
            let values: Result<_, _> = items.into_iter().enumerate().map(read).collect();
            Ok(Some(Value::List(values?)))
        }
        Tree::Object(object) if field.is_map() => map(&kind, object, durations).map(|map| Some(Value::Map(map))),
        other if field.is_list() => Err(other.expected("an array")),
        other if field.is_map() => Err(other.expected("an object")),
        other => value(&kind, other, durations).map(Some),
    }
}

fn map(kind: &Kind, object: Object, durations: DurationParser) -> Result<HashMap<MapKey, Value>, Error> {
    let Kind::Message(entry) = kind else {
        return Err(Error::new("cannot be read"));
    };
    let (key_kind, value_kind) = (entry.map_entry_key_field().kind(), entry.map_entry_value_field().kind());
    let mut values = HashMap::with_capacity(object.0.len());
    for (name, tree) in object.0 {
        let read = scalar_with(&key_kind, &name, durations)
            .and_then(|key| key.into_map_key().ok_or_else(|| Error::new("cannot be a key")))
            .and_then(|key| Ok((key, value(&value_kind, tree, durations)?)));
        let (key, value) = read.map_err(|error| error.within(&escape_for_error(&name)))?;
        values.insert(key, value);
    }
    Ok(values)
}

fn value(kind: &Kind, tree: Tree, durations: DurationParser) -> Result<Value, Error> {
    match (kind, tree) {
        (Kind::Bool, Tree::Bool(value)) => Ok(Value::Bool(value)),
        (Kind::Bool, other) => Err(other.expected("true or false")),
        (Kind::Message(descriptor), tree) if descriptor.full_name() == "google.protobuf.Value" => {
            read_dynamic_value(descriptor, tree)
        }
        (Kind::Message(descriptor), Tree::Object(object)) if !is_well_known(descriptor) => {
            object.into_message_with(descriptor, durations).map(Value::Message)
        }
        (Kind::Message(descriptor), other) if !is_well_known(descriptor) => Err(other.expected("an object")),
        (Kind::String | Kind::Bytes | Kind::Enum(_) | Kind::Message(_), Tree::Text(text)) => {
            scalar_with(kind, &text, durations)
        }
        // A number is not a valid time, and only 0 is a valid duration. The error of `scalar_with` shows the right
        // form.
        (Kind::Enum(_) | Kind::Message(_), Tree::Number(number)) => scalar_with(kind, &number.to_string(), durations),
        (Kind::String | Kind::Bytes | Kind::Enum(_) | Kind::Message(_), other) => Err(other.expected("a string")),
        // 64-bit integers may also come as strings, as other proto JSON writers send them.
        (_, Tree::Number(number)) => scalar_with(kind, &number.to_string(), durations),
        (_, Tree::Text(text)) => scalar_with(kind, &text, durations),
        (_, other) => Err(other.expected("a number")),
    }
}

/// Reads a `google.protobuf.Value`: a number, string, boolean or null. Arrays and objects are rejected, because no
/// field of the contract accepts them.
fn read_dynamic_value(descriptor: &MessageDescriptor, tree: Tree) -> Result<Value, Error> {
    use prost_types::value::Kind as Any;
    let kind = match tree {
        Tree::Null => Any::NullValue(0),
        Tree::Bool(value) => Any::BoolValue(value),
        Tree::Text(text) => Any::StringValue(text),
        Tree::Number(number) => match number.as_f64() {
            Some(number) => Any::NumberValue(number),
            None => return Err(Error::new("the number is too large")),
        },
        other @ (Tree::List(_) | Tree::Object(_)) => return Err(other.expected("a number, a string or null")),
    };
    to_dynamic_value(descriptor, &prost_types::Value { kind: Some(kind) })
}

/// Returns true for a well-known type, whose JSON form is a string.
fn is_well_known(descriptor: &MessageDescriptor) -> bool {
    descriptor.package_name() == "google.protobuf"
}
