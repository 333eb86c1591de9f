//! Encoded watch messages. Each is encoded once and shared by all its recipients.

use std::sync::OnceLock;

use bytes::{BufMut, Bytes};
use prost::Message;
use prost_reflect::MessageDescriptor;
use statemachine::Position;

use crate::{rest, wire::framing::MESSAGE_HEAD_BYTES};

/// The wire format of a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wire {
    /// gRPC messages.
    Grpc,
    /// Server-sent events.
    Sse,
}

/// An encoded message with its position.
#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) position: Position,
    grpc: Bytes,
    sse: OnceLock<Bytes>,
}

impl Event {
    pub(crate) fn new(position: Position, grpc: Bytes) -> Self {
        Self {
            position,
            grpc,
            sse: OnceLock::new(),
        }
    }

    /// Returns the message in a wire format. `descriptor` is its type.
    pub(crate) fn encoded_for(&self, wire: Wire, descriptor: &MessageDescriptor) -> Bytes {
        match wire {
            Wire::Grpc => self.grpc.clone(),
            Wire::Sse => {
                let event = || rest::event(descriptor, self.grpc.slice(MESSAGE_HEAD_BYTES..));
                self.sse.get_or_init(event).clone()
            }
        }
    }

    /// Estimates its memory use, in bytes.
    pub(crate) fn cost(&self) -> usize {
        // The server-sent event is about twice as long as the gRPC frame.
        3 * self.grpc.len() + 256
    }
}

/// Encodes a message as a gRPC frame.
pub(crate) fn encode_grpc<M: Message>(message: &M) -> Bytes {
    let length = message.encoded_len();
    // A `Vec` is fastest, because the encoder writes a few bytes at a time.
    let mut framed = Vec::with_capacity(MESSAGE_HEAD_BYTES + length);
    framed.put_u8(0);
    // A unit's size limit is far below `u32::MAX`.
    framed.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    message.encode_raw(&mut framed);
    framed.into()
}
