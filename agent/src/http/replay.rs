//! A request's body that can be sent again, as long as little of it has been read.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt as _, Limited};
use parking_lot::Mutex;
use tokio::time::{Sleep, sleep};

use super::{BoxBody, BoxError, ByteBody, boxed};

/// A body is kept up to this size.
const KEPT_BYTES_MAX: usize = 64 * 1024;
/// The longest pause within an upload. A client that stalls would keep its shard from moving.
const STALL_MAX: Duration = Duration::from_secs(30);

/// The body of a request, across its attempts. An empty one needs no state.
#[derive(Clone, Default)]
pub(crate) struct Upload(Option<Arc<Mutex<State>>>);

struct State {
    /// `None` once it has ended, or if the agent wrote the body itself.
    source: Option<BoxBody>,
    size: SizeHint,
    /// The data read so far; `None` once it is too much, or the client has failed.
    kept: Option<Vec<u8>>,
    trailers: Option<HeaderMap>,
    /// The number of the latest attempt. An earlier one may still be polled, and must take nothing.
    attempt: u32,
    may_pause: bool,
    on_data: Option<Box<dyn Fn() + Send>>,
}

/// A request's body, for one attempt to serve it.
#[derive(Default)]
pub struct Attempt {
    upload: Upload,
    number: u32,
    /// The data that earlier attempts have read.
    replayed: Option<Bytes>,
    is_ended: bool,
    stall: Option<Pin<Box<Sleep>>>,
}

impl Upload {
    /// Wraps a client's body. A gRPC stream `may_pause` for any time.
    pub fn new(source: impl ByteBody, may_pause: bool) -> Self {
        Self((!source.is_end_stream()).then(|| {
            Arc::new(Mutex::new(State {
                size: source.size_hint(),
                source: Some(boxed(source)),
                kept: Some(Vec::new()),
                trailers: None,
                attempt: 0,
                may_pause,
                on_data: None,
            }))
        }))
    }

    /// Returns the body from its start; `None` if that is lost.
    pub fn attempt(&self) -> Option<Attempt> {
        let Some(state) = &self.0 else {
            return Some(Attempt::default());
        };
        let mut state = state.lock();
        state.attempt += 1;
        let kept = state.kept.as_ref()?;
        Some(Attempt {
            upload: self.clone(),
            number: state.attempt,
            replayed: (!kept.is_empty()).then(|| Bytes::copy_from_slice(kept)),
            ..Attempt::default()
        })
    }

    /// Calls a function whenever the client has sent data.
    pub fn observe(&self, on_data: impl Fn() + Send + 'static) {
        if let Some(state) = &self.0 {
            state.lock().on_data = Some(Box::new(on_data));
        }
    }

    /// Gives the running attempt no more of the body.
    pub fn detach(&self) {
        if let Some(state) = &self.0 {
            state.lock().attempt += 1;
        }
    }

    /// Reads the body to its end, unless it is too large to be sent again.
    pub async fn discard(&self) {
        if let Some(body) = self.attempt() {
            Limited::new(body, KEPT_BYTES_MAX).collect().await.ok();
        }
    }

    /// Returns true if the client may send more.
    pub fn is_open(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.lock().source.is_some())
    }
}

impl From<Bytes> for Attempt {
    fn from(bytes: Bytes) -> Self {
        Self {
            replayed: Some(bytes),
            ..Self::default()
        }
    }
}

impl Attempt {
    /// Reads the next data from the client, and keeps it.
    fn poll_source(&mut self, state: &mut State, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, BoxError>> {
        let Some(source) = &mut state.source else {
            return Poll::Ready(Ok(None));
        };
        let Poll::Ready(frame) = Pin::new(&mut *source).poll_frame(cx) else {
            if state.may_pause {
                return Poll::Pending;
            }
            let stall = self.stall.get_or_insert_with(|| Box::pin(sleep(STALL_MAX)));
            return stall.as_mut().poll(cx).map(|()| Err("the client has stalled".into()));
        };
        self.stall = None;
        if let Some(on_data) = &state.on_data {
            on_data();
        }
        let (data, trailers) = match frame.transpose()?.map(Frame::into_data) {
            Some(Ok(data)) => (Some(data), None),
            Some(Err(frame)) => (None, frame.into_trailers().ok()),
            None => (None, None),
        };
        if data.is_none() || source.is_end_stream() {
            (state.source, state.trailers) = (None, trailers);
        }
        let bytes = data.as_deref().unwrap_or_default();
        state.kept.take_if(|kept| kept.len() + bytes.len() > KEPT_BYTES_MAX);
        if let Some(kept) = &mut state.kept {
            kept.extend_from_slice(bytes);
        }
        Poll::Ready(Ok(data))
    }
}

impl Body for Attempt {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        if let Some(data) = this.replayed.take() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        let Some(state) = this.upload.0.clone().filter(|_| !this.is_ended) else {
            return Poll::Ready(None);
        };
        let mut state = state.lock();
        if state.attempt != this.number {
            return Poll::Ready(Some(Err("a later attempt has the body".into())));
        }
        Poll::Ready(match std::task::ready!(this.poll_source(&mut state, cx)) {
            Ok(Some(data)) => Some(Ok(Frame::data(data))),
            Ok(None) => {
                this.is_ended = true;
                state.trailers.clone().map(Frame::trailers).map(Ok)
            }
            Err(error) => {
                (state.source, state.kept) = (None, None);
                Some(Err(error))
            }
        })
    }

    fn is_end_stream(&self) -> bool {
        self.replayed.is_none() && (self.is_ended || self.upload.0.is_none())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.upload.0 {
            Some(state) => state.lock().size,
            None => SizeHint::with_exact(self.replayed.as_ref().map_or(0, |data| data.len() as u64)),
        }
    }
}
