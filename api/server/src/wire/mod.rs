//! Formats that several stages read or write: headers, bodies, gRPC frames, messages and the join token.

pub(crate) mod body;
pub(crate) mod control;
pub(crate) mod convert;
pub(crate) mod critical;
pub(crate) mod encoded;
pub(crate) mod etags;
pub(crate) mod framing;
pub mod headers;
pub mod join_token;
pub(crate) mod outgoing;
pub mod transport;
