//! Proof that a request's message never left this process.
//!
//! A request may wait for a free stream while the server closes the connection. The HTTP libraries report that like a lost
//! response. A server cannot apply a call without its message, so the call is safe to repeat if the body was never read.

use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use hyper::body::{Body as HttpBody, Bytes, Frame, SizeHint};
use tonic::{Status, body::Body};

/// The error of a request whose message was not sent.
#[derive(Debug, thiserror::Error)]
#[error("the request was not sent")]
pub(super) struct Unsent;

#[derive(PartialEq)]
enum BodyState {
    Read,
    Withdrawn,
}

/// Decides once if a body is read by the transport or withdrawn by the caller.
#[derive(Clone, Default)]
pub(super) struct SendGate(Arc<OnceLock<BodyState>>);

impl SendGate {
    pub(super) fn wrap(&self, body: Body) -> Body {
        let gate = self.clone();
        Body::new(GatedBody { body, gate })
    }

    /// Returns true if the transport has not read the body. It cannot read it afterwards.
    pub(super) fn withdraw(&self) -> bool {
        *self.0.get_or_init(|| BodyState::Withdrawn) == BodyState::Withdrawn
    }
}

struct GatedBody {
    body: Body,
    gate: SendGate,
}

impl HttpBody for GatedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match self.gate.0.get_or_init(|| BodyState::Read) {
            BodyState::Read => Pin::new(&mut self.body).poll_frame(cx),
            BodyState::Withdrawn => Poll::Ready(Some(Err(Status::cancelled(Unsent.to_string())))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
