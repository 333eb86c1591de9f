//! The payload of a log entry, and the result of applying it.

use std::fmt;

use bytes::Bytes;
use openraft::EntryPayload;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::ids::Membership;

pub(crate) type Payload = EntryPayload<Command, Membership>;

/// An encoded state machine entry. It is encoded once on proposal, and decoded once per node on apply. The bytes are
/// identical on every disk and connection.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command(pub(crate) Bytes);

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The result of apply, for the proposer on the same node.
#[derive(Clone, Debug, Default)]
pub struct Reply(pub(crate) Option<statemachine::ApplyOutcome>);

/// openraft requires serde on all its types, although replies never leave the process and entries have their own
/// encoding.
macro_rules! never_serialized {
    ($name:ident) => {
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
                Err(serde::ser::Error::custom(concat!(
                    stringify!($name),
                    " is not serialized with serde"
                )))
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
                Err(serde::de::Error::custom(concat!(
                    stringify!($name),
                    " is not serialized with serde"
                )))
            }
        }
    };
}
pub(crate) use never_serialized;

never_serialized!(Reply);
