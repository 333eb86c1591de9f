//! The gRPC call between clusters, and between a cluster and the witness.
//!
//! It is not part of the public contract, so it has no descriptor, no REST route and no scope.

use prost::{
    Message as _,
    bytes::{BufMut as _, Bytes},
};

/// The path of the unary call. Request and response are both an [`Envelope`].
pub const PATH: &str = "/meshkit.link.v1.LinkService/Exchange";

/// The largest body of a request or a response, in bytes.
pub const BODY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The length of gRPC's prefix: a compression flag and a 32-bit length.
const PREFIX_BYTES: usize = 5;

/// One message on the link.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Envelope {
    /// A frame of the replication protocol.
    #[prost(bytes = "bytes", tag = "1")]
    pub payload: Bytes,
    /// The sender's attestation statement; empty if it has none.
    #[prost(bytes = "bytes", tag = "2")]
    pub attestation: Bytes,
}

impl Envelope {
    /// Encodes the envelope as the body of a gRPC request or response.
    #[must_use]
    pub fn to_body(&self) -> Bytes {
        let length = self.encoded_len();
        let mut body = Vec::with_capacity(PREFIX_BYTES + length);
        body.put_u8(0);
        body.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
        self.encode_raw(&mut body);
        body.into()
    }

    /// Decodes a gRPC body. Returns `None` unless it holds exactly one uncompressed envelope.
    #[must_use]
    pub fn from_body(body: &Bytes) -> Option<Self> {
        let ([0, length @ ..], message) = body.split_first_chunk::<PREFIX_BYTES>()? else {
            return None;
        };
        if u32::try_from(message.len()) != Ok(u32::from_be_bytes(*length)) {
            return None;
        }
        Self::decode(body.slice(PREFIX_BYTES..)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn envelope_has_a_fixed_encoding_and_partial_bodies_are_refused() {
        let envelope = Envelope {
            payload: Bytes::from_static(b"ab"),
            attestation: Bytes::from_static(b"c"),
        };
        let body = envelope.to_body();
        assert_eq!(&body[..], b"\0\0\0\0\x07\x0a\x02ab\x12\x01c");
        assert_eq!(Envelope::from_body(&body), Some(envelope));
        for length in 0..body.len() {
            assert_eq!(Envelope::from_body(&body.slice(..length)), None);
        }
    }
}
