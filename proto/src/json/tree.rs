//! Parses JSON text into a tree of bounded size whose objects have unique members.

use std::{cell::Cell, collections::HashMap, fmt};

use serde::de::{DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};

use super::{Error, escape_for_error};

/// Maximum number of values in a document, nested ones included. Tiny values take many times their length in memory.
pub const VALUES_MAX: usize = 65_536;

/// A parsed JSON object whose members are unique.
#[derive(Debug, Default, PartialEq)]
pub struct Object(pub(super) Vec<(String, Tree)>);

/// A JSON value whose objects have no member twice.
#[derive(Debug, PartialEq)]
pub(super) enum Tree {
    Null,
    Bool(bool),
    Number(serde_json::Number),
    Text(String),
    List(Vec<Tree>),
    Object(Object),
}

impl Object {
    /// Parses a text that is one JSON object.
    ///
    /// # Errors
    /// The text is not JSON, not an object, nested too deeply, or has more than [`VALUES_MAX`] values.
    /// A member that is given twice with different values is refused by name.
    pub fn parse(text: &[u8]) -> Result<Self, Error> {
        let left = Cell::new(VALUES_MAX);
        let mut reader = serde_json::Deserializer::from_slice(text);
        let tree = TreeVisitor { left: &left }
            .deserialize(&mut reader)
            .and_then(|tree| reader.end().map(|()| tree));
        match tree.map_err(|error| Error::new(error.to_string()))? {
            Tree::Object(object) => Ok(object),
            other => Err(Error::new(format!(
                "expected a JSON object, found {}",
                other.type_name()
            ))),
        }
    }
}

impl Tree {
    fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "a boolean",
            Self::Number(_) => "a number",
            Self::Text(_) => "a string",
            Self::List(_) => "an array",
            Self::Object(_) => "an object",
        }
    }

    pub(super) fn expected(&self, what: &str) -> Error {
        Error::new(format!("expected {what}, found {}", self.type_name()))
    }
}

/// Reads one value.
#[derive(Clone, Copy)]
struct TreeVisitor<'l> {
    /// Number of values that may still be read.
    left: &'l Cell<usize>,
}

impl<'de> DeserializeSeed<'de> for TreeVisitor<'_> {
    type Value = Tree;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Tree, D::Error> {
        let left = self.left.get().checked_sub(1);
        let left = left.ok_or_else(|| D::Error::custom(format_args!("a document has at most {VALUES_MAX} values")))?;
        self.left.set(left);
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for TreeVisitor<'_> {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Tree, E> {
        Ok(Tree::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Tree, E> {
        Ok(Tree::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Tree, E> {
        Ok(Tree::Number(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Tree, E> {
        Ok(Tree::Number(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Tree, E> {
        Ok(serde_json::Number::from_f64(value).map_or(Tree::Null, Tree::Number))
    }

    fn visit_str<E>(self, value: &str) -> Result<Tree, E> {
        Ok(Tree::Text(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Tree, E> {
        Ok(Tree::Text(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Tree, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element_seed(self)? {
            items.push(item);
        }
        Ok(Tree::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Tree, A::Error> {
        let mut members: Vec<(String, Tree)> = Vec::new();
        let mut indexes = HashMap::new();
        while let Some(name) = access.next_key::<String>()? {
            let tree = access.next_value_seed(self)?;
            let index = *indexes.entry(name.clone()).or_insert(members.len());
            match members.get(index) {
                None => members.push((name, tree)),
                Some((_, first)) if *first == tree => {}
                Some(_) => {
                    return Err(A::Error::custom(format_args!(
                        "the member `{}` is given twice with different values",
                        escape_for_error(&name)
                    )));
                }
            }
        }
        Ok(Tree::Object(Object(members)))
    }
}
