//! Follows a response's body to its end, which completes the request's record.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::{Body, SizeHint};
use tokio::time::Instant;

use super::{Cause, Fault, Record, Reporter};
use crate::{
    custody::SLOW,
    http::{BoxBody, BoxError, reply::Piece, root_cause},
};

/// Adds a piece of a body to its record and to its length so far.
pub(super) fn note_piece(record: &mut Record, bytes: &mut u64, piece: &Piece) {
    match piece.as_ref().map(|frame| (frame.data_ref(), frame.trailers_ref())) {
        Ok((_, Some(trailers))) => record.note_grpc_status(trailers, *bytes > 0),
        Ok((data, None)) => *bytes += data.map_or(0, |data| data.len() as u64),
        Err(error) => {
            let broken = || Cause::Broken.with(format!("the response broke off: {}", root_cause(&**error)));
            record
                .fault
                .get_or_insert_with(|| error.downcast_ref::<Fault>().cloned().unwrap_or_else(broken));
        }
    }
}

/// Returns true if a body of known length owes data for too long. A client that leaves it has timed out.
pub(crate) fn is_stalled(body: &BoxBody, asked: Instant) -> bool {
    body.size_hint().exact().is_some() && asked.elapsed() >= SLOW
}

/// The part of a body that had not arrived with its head.
pub(super) struct RecordedBody {
    pub source: BoxBody,
    pub reporter: Arc<Reporter>,
    pub record: Record,
    pub bytes: u64,
    pub is_ended: bool,
    /// The time from which the client has waited for the next piece.
    pub asked: Option<Instant>,
}

impl Body for RecordedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Piece>> {
        let this = self.get_mut();
        this.asked.get_or_insert_with(Instant::now);
        let piece = ready!(Pin::new(&mut this.source).poll_frame(cx));
        this.asked = None;
        this.is_ended = !matches!(&piece, Some(Ok(frame)) if frame.is_data());
        if let Some(piece) = &piece {
            note_piece(&mut this.record, &mut this.bytes, piece);
        }
        Poll::Ready(piece)
    }

    fn is_end_stream(&self) -> bool {
        self.source.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.source.size_hint()
    }
}

impl Drop for RecordedBody {
    fn drop(&mut self) {
        if !self.is_ended && !self.is_end_stream() && self.size_hint().exact() != Some(0) {
            self.record.fault.get_or_insert(match self.asked {
                Some(asked) if is_stalled(&self.source, asked) => {
                    Cause::Timeout.with("the response stalled, and its client left")
                }
                _ => Cause::Client.with("the client left during the response"),
            });
        }
        self.reporter.finish(&self.record, self.bytes);
    }
}
