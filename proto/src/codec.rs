//! The gRPC codec: encodes messages into frames and decodes them.

use std::marker::PhantomData;

use bytes::{Buf as _, BufMut as _, Bytes};
use prost::{
    DecodeError,
    encoding::{DecodeContext, decode_key, skip_field},
};
use tonic::{
    Status,
    codec::{self, BufferSettings, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

/// A gRPC payload: a message whose codec is compiled in its defining crate, or raw bytes that are passed through.
///
/// Prost's code is generic over the buffer, so every calling crate would compile it. There it would be split across
/// codegen units, which cannot inline its per-field calls. `wire!` implements this trait for a [`prost::Message`].
pub trait Wire: Default + Send + Sync + 'static {
    /// Encodes the whole message.
    fn to_wire(&self) -> Bytes;

    /// Decodes a message.
    ///
    /// # Errors
    /// The bytes are not a valid message of this type.
    fn from_wire(bytes: Bytes) -> Result<Self, DecodeError>;
}

impl Wire for Bytes {
    fn to_wire(&self) -> Bytes {
        self.clone()
    }

    fn from_wire(bytes: Bytes) -> Result<Self, DecodeError> {
        Ok(bytes)
    }
}

/// Implements `Wire` for the listed messages, so that the calling crate compiles their codec: `wire! { A, B }`.
#[macro_export]
macro_rules! wire {
    ($($message:ty),* $(,)?) => {
        $(
            impl $crate::codec::Wire for $message {
                // Inlining would compile the codec again in other crates.
                #[inline(never)]
                fn to_wire(&self) -> ::bytes::Bytes {
                    // Writes to a `Vec` are inlined. Writes to a buffer cost a call for each field and each length.
                    ::prost::Message::encode_to_vec(self).into()
                }

                #[inline(never)]
                fn from_wire(bytes: ::bytes::Bytes) -> ::std::result::Result<Self, ::prost::DecodeError> {
                    ::prost::Message::decode(&*bytes)
                }
            }
        )*
    };
}

include!(concat!(env!("OUT_DIR"), "/wire.rs"));

/// Encodes messages `E` and decodes messages `D` as standard `application/grpc+proto`.
///
/// It is faster than tonic's codec. It reserves space for the whole message, which avoids a copy each time the buffer
/// doubles. It decodes from one slice, which avoids a length query on a buffer chain for every field. These costs are
/// significant for pages of a thousand records.
#[derive(Debug)]
pub struct Codec<E, D, const SERVED: bool = false>(PhantomData<(E, D)>);

/// The server's codec, which limits the number of fields in a request, counting each list item. An empty message in a
/// list takes two bytes on the wire and a hundred times that in memory.
pub type Served<E, D> = Codec<E, D, true>;

impl<E, D, const SERVED: bool> Default for Codec<E, D, SERVED> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<E, D, const SERVED: bool> codec::Codec for Codec<E, D, SERVED>
where
    E: Wire,
    D: Wire,
{
    type Encode = E;
    type Decode = D;
    type Encoder = Writer<E>;
    type Decoder = Reader<D, SERVED>;

    fn encoder(&mut self) -> Writer<E> {
        Writer(PhantomData)
    }

    fn decoder(&mut self) -> Reader<D, SERVED> {
        Reader(PhantomData)
    }
}

/// Returns the sizes of a call's buffers. They grow to fit a message. Tonic's 8 KiB would cost each idle stream that much.
fn small_buffers() -> BufferSettings {
    BufferSettings::new(512, 32 * 1024)
}

/// Message encoder.
#[derive(Debug)]
pub struct Writer<M>(PhantomData<M>);

impl<M: Wire> Encoder for Writer<M> {
    type Item = M;
    type Error = Status;

    fn encode(&mut self, message: M, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let bytes = message.to_wire();
        out.reserve(bytes.len());
        out.put_slice(&bytes);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}

/// Decodes a request.
///
/// # Errors
/// Returns a description if the bytes are not a valid message or have too many fields.
pub fn request<M: Wire>(bytes: Bytes) -> Result<M, String> {
    check_field_count(&bytes, super::json::VALUES_MAX)?;
    M::from_wire(bytes).map_err(|error| error.to_string())
}

/// Rejects a message with too many fields. Malformed input is left for the decoder to reject.
fn check_field_count(mut bytes: &[u8], max: usize) -> Result<(), String> {
    let mut fields = 0_usize;
    while let Ok((number, wire_type)) = decode_key(&mut bytes) {
        fields += 1;
        if fields > max {
            return Err(format!(
                "a message has at most {max} fields, each item of a list counted"
            ));
        }
        if skip_field(wire_type, number, &mut bytes, DecodeContext::default()).is_err() {
            break;
        }
    }
    Ok(())
}

/// Message decoder.
#[derive(Debug)]
pub struct Reader<M, const SERVED: bool>(PhantomData<M>);

impl<M: Wire, const SERVED: bool> Decoder for Reader<M, SERVED> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        // This shares the received buffer without copying.
        let bytes = from.copy_to_bytes(from.remaining());
        let read = match SERVED {
            true => request(bytes).map_err(Status::invalid_argument),
            false => M::from_wire(bytes).map_err(|error| Status::internal(error.to_string())),
        };
        read.map(Some)
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_of_too_many_fields_is_refused_before_it_is_decoded() {
        // Field 1, a message without content.
        let items = |count: usize| [0x0a, 0].repeat(count);
        assert!(check_field_count(&items(9), 9).is_ok());
        assert!(check_field_count(&items(10), 9).is_err());
        // Truncated or malformed input is left for the decoder to reject.
        assert!(check_field_count(&[0x0a, 9, 1], 9).is_ok());
        assert!(check_field_count(&[0xff; 12], 9).is_ok());
    }
}
