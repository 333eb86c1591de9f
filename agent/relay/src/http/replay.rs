//! A request's body that can be sent again, as long as little of it has been read.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    time::{Instant, Sleep, sleep, timeout},
};

use super::{BoxBody, BoxError, ByteBody, boxed, framing::Bounded};

/// A body is kept up to this size.
pub(crate) const KEPT_BYTES_MAX: usize = 64 * 1024;
/// The longest pause within an upload. A client that stalls would keep its shard from moving.
const STALL_MAX: Duration = Duration::from_secs(30);
/// The time for which an unwanted body is still read. A close would reset the connection before the client has its response.
const DISCARD_MAX: Duration = Duration::from_secs(5);
/// The time for which an unwanted HTTP/2 body is still read, so that the client can end it before its stream is reset.
/// `h2` counts data that crosses a reset as the client's error, and closes the connection at the 1,025th.
const DISCARD_HTTP2_MAX: Duration = Duration::from_secs(1);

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
    has_failed: bool,
    /// The time of the last read; `None` while an attempt waits for the client.
    read_at: Option<Instant>,
    /// The time for which the rest is read when nothing needs it any more.
    discard_max: Duration,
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
    /// Wraps a client's body. A gRPC stream may pause for any time, and most calls have arrived whole.
    pub fn new(source: impl ByteBody, is_grpc: bool, is_http1: bool) -> Self {
        Self((!source.is_end_stream()).then(|| {
            let size = source.size_hint();
            let source = match size.exact() {
                Some(length) if !is_http1 => boxed(Bounded::new(source, length)),
                _ => boxed(source),
            };

            let mut state = State {
                size,
                source: Some(source),
                kept: Some(Vec::new()),
                trailers: None,
                attempt: 0,
                may_pause: is_grpc,
                has_failed: false,
                read_at: Some(Instant::now()),
                discard_max: if is_http1 { DISCARD_MAX } else { DISCARD_HTTP2_MAX },
                on_data: None,
            };
            if is_grpc {
                _ = state.poll_ahead(&mut Context::from_waker(Waker::noop()));
            }
            Arc::new(Mutex::new(state))
        }))
    }

    /// Returns the body from its start; `None` if that is lost.
    pub fn attempt(&self) -> Option<Attempt> {
        let Some(state) = &self.0 else {
            return Some(Attempt::default());
        };
        let mut state = state.lock();
        state.attempt += 1;
        state.read_at.get_or_insert_with(Instant::now);
        let kept = state.kept.as_ref()?;
        Some(Attempt {
            upload: self.clone(),
            number: state.attempt,
            replayed: (!kept.is_empty()).then(|| Bytes::copy_from_slice(kept)),
            is_ended: state.source.is_none() && state.trailers.is_none(),
            stall: None,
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

    /// Reads as much as can be kept. The next attempt still gets all of it.
    pub async fn read_ahead(&self) {
        self.detach();
        if let Some(state) = &self.0 {
            poll_fn(|cx| state.lock().poll_ahead(cx)).await;
        }
    }

    /// Returns the whole body, or more of it than can be kept; `None` if it breaks off, or takes too long.
    pub async fn peek(&self) -> Option<Vec<u8>> {
        let Some(state) = &self.0 else {
            return Some(Vec::new());
        };
        timeout(STALL_MAX, self.read_ahead()).await.ok()?;
        state.lock().kept.clone()
    }

    /// Returns true if the body is known to be short enough for any number of attempts.
    pub fn is_short(&self) -> bool {
        self.0.as_ref().is_none_or(|state| {
            let state = state.lock();
            let whole = state.kept.as_ref().filter(|_| state.source.is_none());
            let length = state.size.exact().or(whole.map(|whole| whole.len() as u64));
            length.is_some_and(|length| length <= KEPT_BYTES_MAX as u64)
        })
    }

    /// Frees the copy for further attempts.
    pub fn forget(&self) {
        if let Some(state) = &self.0 {
            state.lock().kept = None;
        }
    }

    /// Returns the time since which the request has waited only for its server; `None` if it has no body.
    pub fn sent_at(&self) -> Option<Instant> {
        Some(self.0.as_ref()?.lock().read_at.unwrap_or_else(Instant::now))
    }

    /// Returns true if the client has stalled or left within the body.
    pub fn has_failed(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.lock().has_failed)
    }

    /// Returns true if the body has failed, or if a server has read all that came and needs more.
    pub fn waits_for_client(&self) -> bool {
        self.0.as_ref().is_some_and(|state| {
            let state = state.lock();
            state.has_failed || state.read_at.is_none()
        })
    }

    /// Returns true if the client may send more.
    pub fn is_open(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.lock().source.is_some())
    }
}

impl From<Bytes> for Attempt {
    fn from(bytes: Bytes) -> Self {
        Self {
            upload: Upload(None),
            number: 0,
            replayed: Some(bytes),
            is_ended: true,
            stall: None,
        }
    }
}

impl State {
    /// Reads the next data from the client. It is kept if all data so far fits into `room`.
    fn poll_data(&mut self, room: usize, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, BoxError>> {
        let Some(source) = &mut self.source else {
            return Poll::Ready(Ok(None));
        };
        let frame = ready!(Pin::new(&mut *source).poll_frame(cx));
        if let Some(on_data) = &self.on_data {
            on_data();
        }
        let (data, trailers) = match frame.transpose()?.map(Frame::into_data) {
            Some(Ok(data)) => (Some(data), None),
            Some(Err(frame)) => (None, frame.into_trailers().ok()),
            None => (None, None),
        };
        if data.is_none() || source.is_end_stream() {
            (self.source, self.trailers) = (None, trailers);
        }
        let bytes = data.as_deref().unwrap_or_default();
        self.kept.take_if(|kept| kept.len() + bytes.len() > room);
        if let Some(kept) = &mut self.kept {
            kept.extend_from_slice(bytes);
        }
        Poll::Ready(Ok(data))
    }

    fn fail(&mut self) {
        (self.source, self.kept, self.has_failed) = (None, None, true);
    }

    fn poll_ahead(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.source.is_some() && self.kept.as_ref().is_some_and(|kept| kept.len() <= KEPT_BYTES_MAX) {
            if ready!(self.poll_data(usize::MAX, cx)).is_err() {
                self.fail();
            }
        }
        Poll::Ready(())
    }
}

impl Drop for State {
    fn drop(&mut self) {
        if let Some(mut rest) = self.source.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(timeout(self.discard_max, async move {
                while let Some(Ok(_)) = rest.frame().await {}
            }));
        }
    }
}

impl Attempt {
    /// Returns true if nothing more comes from the client.
    pub(super) fn is_whole(&self) -> bool {
        self.is_ended || self.upload.0.is_none()
    }

    /// Takes the data, if it is all in memory.
    pub(super) fn take_whole(&mut self) -> Option<Bytes> {
        self.is_whole().then(|| self.replayed.take())?
    }

    fn poll_source(&mut self, state: &mut State, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, BoxError>> {
        let data = state.poll_data(KEPT_BYTES_MAX, cx);
        state.read_at = data.is_ready().then(Instant::now);
        if data.is_ready() || state.may_pause {
            self.stall = None;
            return data;
        }
        let stall = self.stall.get_or_insert_with(|| Box::pin(sleep(STALL_MAX)));
        stall.as_mut().poll(cx).map(|()| Err("the client has stalled".into()))
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if let Some(state) = self.upload.0.as_ref().filter(|_| self.stall.is_some()) {
            state.lock().read_at = Some(Instant::now());
        }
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
        Poll::Ready(match ready!(this.poll_source(&mut state, cx)) {
            Ok(Some(data)) => Some(Ok(Frame::data(data))),
            Ok(None) => {
                this.is_ended = true;
                state.trailers.clone().map(Frame::trailers).map(Ok)
            }
            Err(error) => {
                state.fail();
                Some(Err(error))
            }
        })
    }

    fn is_end_stream(&self) -> bool {
        self.replayed.is_none() && self.is_whole()
    }

    fn size_hint(&self) -> SizeHint {
        match &self.upload.0 {
            Some(state) => state.lock().size,
            None => SizeHint::with_exact(self.replayed.as_ref().map_or(0, |data| data.len() as u64)),
        }
    }
}
