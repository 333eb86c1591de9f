//! Wraps every response body, so that a request holds its guards until the last byte is written or the client
//! disconnects.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::{Buf, Bytes};
use http::{HeaderValue, Response, header};
use http_body::{Body as _, Frame, SizeHint};
use pin_project_lite::pin_project;
use tonic::{Status, body::Body};

use crate::{
    limits::{
        activity::{ActivityGuard, WriteGuard},
        permits::Permit,
    },
    telemetry::metrics::{GaugeGuard, Panics},
};

/// Guards and the permit that a request holds until its response is written.
pub(crate) struct RequestGuards {
    pub(crate) busy: ActivityGuard,
    /// `None` for a watch, which has its own gauge.
    pub(crate) _counted: Option<GaugeGuard>,
    /// `None` if the request was rejected before it got a permit.
    pub(crate) _permit: Option<Permit>,
}

pin_project! {
    /// A response body.
    pub(crate) struct ResponseBody {
        #[pin]
        body: Body,
        held: Arc<RequestGuards>,
        panics: Panics,
        request_id: String,
        over: bool,
    }
}

/// A chunk of a response. The HTTP layer holds it until it is written.
pub(crate) struct ResponseChunk {
    data: Bytes,
    write_guard: Option<WriteGuard>,
    _held: Arc<RequestGuards>,
}

impl ResponseBody {
    pub(crate) fn new(body: Body, held: RequestGuards, panics: Panics, request_id: String) -> Self {
        Self {
            body,
            held: Arc::new(held),
            panics,
            request_id,
            over: false,
        }
    }
}

impl ResponseChunk {
    pub(crate) fn is_empty(&self) -> bool {
        self.data.is_empty()
    }
}

impl http_body::Body for ResponseBody {
    type Data = ResponseChunk;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<ResponseChunk>, Status>>> {
        let this = self.project();
        if *this.over {
            return Poll::Ready(None);
        }
        let polled = catch_unwind(AssertUnwindSafe(|| this.body.poll_frame(cx))).unwrap_or_else(|panic| {
            *this.over = true;
            let error = this.panics.record(this.request_id, &*panic);
            Poll::Ready(Some(Err(error.into_status(this.request_id))))
        });
        let held = &*this.held;
        polled.map(|frame| {
            let frame = frame?;
            Some(frame.map(|frame| {
                frame.map_data(|data| ResponseChunk {
                    write_guard: (!data.is_empty()).then(|| held.busy.track_write()),
                    data,
                    _held: Arc::clone(held),
                })
            }))
        })
    }

    fn is_end_stream(&self) -> bool {
        self.over || self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Buf for ResponseChunk {
    fn remaining(&self) -> usize {
        self.data.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.data.chunk()
    }

    fn advance(&mut self, count: usize) {
        self.data.advance(count);
        if self.data.has_remaining() {
            if let Some(write_guard) = &self.write_guard {
                write_guard.record_progress();
            }
        } else {
            self.write_guard = None;
        }
    }
}

/// Converts a response for HEAD: it keeps the headers of GET, including the length, and drops the body.
pub(crate) fn without_body(response: Response<Body>) -> Response<Body> {
    let (mut head, body) = response.into_parts();
    if let Some(length) = body.size_hint().exact().filter(|_| !body.is_end_stream())
        && !head.headers.contains_key(header::CONTENT_LENGTH)
    {
        head.headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    }
    Response::from_parts(head, Body::empty())
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use prometheus_client::metrics::{counter::Counter, gauge::Gauge};

    use super::*;
    use crate::{
        Limits,
        limits::{activity::Activity, permits::PermitPools},
    };

    fn outgoing(body: Body, gauge: &Gauge, activity: &Arc<Activity>, panics: &Counter) -> ResponseBody {
        let held = RequestGuards {
            busy: activity.begin(),
            _counted: Some(GaugeGuard::new(gauge)),
            _permit: PermitPools::new(&Limits::default()).anonymous().ok(),
        };
        ResponseBody::new(body, held, Panics::new(panics.clone()), "r1".to_owned())
    }

    #[tokio::test]
    async fn guards_are_released_after_the_last_byte_is_written() {
        let (gauge, activity, panics) = (Gauge::default(), Activity::new(), Counter::default());
        let mut body = outgoing(crate::wire::body::full("abcdef"), &gauge, &activity, &panics);
        let mut piece = body.frame().await.unwrap().unwrap().into_data().ok().unwrap();
        assert!(body.frame().await.is_none());
        drop(body);
        // HTTP is done with the body, and the client has read nothing.
        assert_eq!(gauge.get(), 1);
        assert!(activity.stalled_since().is_some() && activity.idle_since().is_none());
        piece.advance(3);
        assert_eq!((piece.chunk(), gauge.get()), (&b"def"[..], 1));
        piece.advance(3);
        assert!(activity.stalled_since().is_none());
        drop(piece);
        assert_eq!(gauge.get(), 0);
        assert!(activity.idle_since().is_some());
    }

    #[tokio::test]
    async fn a_panic_in_a_body_ends_that_body_alone() {
        let (gauge, activity, panics) = (Gauge::default(), Activity::new(), Counter::default());
        let broken = futures::stream::poll_fn(|_| -> Poll<Option<Result<Frame<Bytes>, Status>>> { panic!("broken") });
        let mut body = outgoing(
            Body::new(http_body_util::StreamBody::new(broken)),
            &gauge,
            &activity,
            &panics,
        );
        let status = body.frame().await.unwrap().err().unwrap();
        assert_eq!((status.code(), panics.get()), (tonic::Code::Internal, 1));
        assert!(body.frame().await.is_none());
    }
}
