//! Unfiltered watchers with their own clients: server-sent events over every HTTP version, and gRPC. Each resumes from
//! its last token if its stream ends, and records its events for [`History::check`].

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Empty};
use hyper::body::Body;
use proto::v1::{self, watch_message::Message, watch_service_client::WatchServiceClient};
use serde_json::Value;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::{
    clients::tls,
    history::{History, Record, RecordSet, Unit, WatchEvent},
    sse,
    wire::{Tls, runtime, start_h1, start_h2},
};
use crate::{Mesh, SOON, wait_until};

/// Time limit for a change to reach a watcher.
const TOLD_WITHIN: Duration = Duration::from_secs(60);
/// Delay before reopening a stream.
const AGAIN_AFTER: Duration = Duration::from_millis(50);
/// Read timeout over UDP, which does not report a dead node. Progress messages arrive five times a second.
const SILENCE: Duration = Duration::from_secs(5);
/// Time limit for a QUIC handshake.
const HANDSHAKE: Duration = Duration::from_secs(2);
/// Read timeout over TCP, where the kernel reports a dead node. A paused node resumes its streams.
const PATIENCE: Duration = Duration::from_secs(600);

/// The protocol that a watcher uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Sse1,
    Sse2,
    Sse3,
    Grpc,
}

/// Collects events from messages: units and progress at once, and a snapshot once it is complete.
#[derive(Default)]
pub struct EventLog {
    pub told: Vec<WatchEvent>,
    /// The revision of a stream that cannot be resumed yet, because its snapshot is pending.
    begun: Option<u64>,
    pieces: Vec<Record>,
}

impl EventLog {
    pub fn take(&mut self, message: v1::WatchMessage) {
        let v1::WatchMessage {
            message,
            token,
            revision,
        } = message;
        match message.expect("a message of a known kind") {
            Message::Begun(_) => {
                self.pieces.clear();
                self.begun = token.is_empty().then_some(revision);
                if !token.is_empty() {
                    self.told.push(WatchEvent::Begun(revision));
                }
            }
            Message::Snapshot(snapshot) => {
                self.pieces.extend(snapshot.items);
                assert_eq!(snapshot.last, !token.is_empty(), "a token comes with the last piece");
                if snapshot.last {
                    let begun = self.begun.take().expect("a snapshot is begun");
                    self.told.push(WatchEvent::Begun(begun));
                    self.told
                        .push(WatchEvent::Snapshot(revision, std::mem::take(&mut self.pieces)));
                }
            }
            Message::Unit(unit) => self.told.push(WatchEvent::Unit(Unit::of_watch(revision, &unit))),
            Message::Progress(_) => self.told.push(WatchEvent::Progress(revision)),
        }
    }
}

/// Returns the last revision up to which all changes were delivered.
pub fn reached(told: &[WatchEvent]) -> u64 {
    let last = told.iter().rev().find_map(|told| match told {
        WatchEvent::Unit(unit) => Some(unit.revision),
        WatchEvent::Begun(at) | WatchEvent::Snapshot(at, _) | WatchEvent::Progress(at) => Some(*at),
        WatchEvent::Refused(_) => None,
    });
    last.unwrap_or_default()
}

/// The node that a watcher reads from.
#[derive(Clone, Copy)]
struct Course {
    /// The node's index.
    at: usize,
    /// If true, the watcher moves to the next node when its stream ends.
    moves: bool,
}

/// An unfiltered watcher. Dropping it stops it.
pub struct Watcher {
    pub name: String,
    taken: Arc<Mutex<EventLog>>,
    streams: Arc<AtomicU64>,
    course: watch::Sender<Course>,
    _task: AbortOnDropHandle<()>,
}

impl Watcher {
    /// Starts a watcher that stays with one node.
    pub fn stays(mesh: &Mesh, node: u64, form: Form) -> Self {
        Self::start(mesh, node, form, false, false)
    }

    /// Starts a watcher that moves to the next node when its stream ends.
    pub fn moves(mesh: &Mesh, node: u64, form: Form) -> Self {
        Self::start(mesh, node, form, true, false)
    }

    /// Starts a watcher that begins with a snapshot and stays with one node.
    pub fn with_snapshot(mesh: &Mesh, node: u64, form: Form) -> Self {
        Self::start(mesh, node, form, false, true)
    }

    fn start(mesh: &Mesh, node: u64, form: Form, moves: bool, snapshot: bool) -> Self {
        let (taken, streams) = (Arc::new(Mutex::new(EventLog::default())), Arc::new(AtomicU64::new(0)));
        let at = place(mesh, node);
        let (course, follows) = watch::channel(Course { at, moves });
        let reading = Reading {
            addresses: addresses(mesh),
            tls: tls(mesh),
            bearer: format!("Bearer {}", mesh.info().tokens.by_name()["observe"]),
            form,
            token: String::new(),
            snapshot,
            taken: taken.clone(),
        };
        let task = runtime().spawn(reading.run(follows, streams.clone()));
        let watcher = Self {
            name: format!("{form:?} at node {node}"),
            taken,
            streams,
            course,
            _task: AbortOnDropHandle::new(task),
        };
        let began = wait_until(SOON, "", || !lock(&watcher.taken).told.is_empty());
        assert!(began.is_ok(), "{} does not begin", watcher.name);
        watcher
    }

    /// Closes the stream, and resumes at another node, where the watcher stays.
    pub fn goes_to(&self, mesh: &Mesh, node: u64) {
        let at = place(mesh, node);
        self.course.send(Course { at, moves: false }).expect("it reads");
    }

    /// Returns the events so far.
    pub fn told(&self) -> Vec<WatchEvent> {
        lock(&self.taken).told.clone()
    }

    /// Returns the last revision up to which all changes were delivered.
    pub fn reached(&self) -> u64 {
        reached(&lock(&self.taken).told)
    }

    /// Returns the error codes that refused or ended its streams.
    pub fn refusals(&self) -> Vec<String> {
        let refusal = |told: &WatchEvent| match told {
            WatchEvent::Refused(code) => Some(code.clone()),
            WatchEvent::Begun(_) | WatchEvent::Snapshot(..) | WatchEvent::Unit(_) | WatchEvent::Progress(_) => None,
        };
        lock(&self.taken).told.iter().filter_map(refusal).collect()
    }

    /// Returns the number of streams that it opened.
    pub fn streams(&self) -> u64 {
        self.streams.load(Ordering::Relaxed)
    }

    /// Waits until all changes up to a revision were delivered.
    pub fn reaches(&self, revision: u64) {
        let there = wait_until(TOLD_WITHIN, "", || self.reached() >= revision);
        let last = lock(&self.taken).told.last().cloned();
        assert!(there.is_ok(), "{} has not reached {revision}: {last:?}", self.name);
    }

    /// Checks the events up to a revision against the history. Returns the watcher's records at that revision.
    pub fn check(&self, history: &History, upto: u64) -> RecordSet {
        let told = self.told();
        let held = history.check(&told, upto);
        let held = held.unwrap_or_else(|error| panic!("{}: {error}", self.name));
        let units = told.iter().filter(|told| matches!(told, WatchEvent::Unit(_))).count();
        assert!(units > 0, "{}: nothing was delivered", self.name);
        eprintln!("{}: {units} revisions over {} streams", self.name, self.streams());
        held
    }
}

fn lock(taken: &Mutex<EventLog>) -> MutexGuard<'_, EventLog> {
    taken.lock().unwrap_or_else(PoisonError::into_inner)
}

fn place(mesh: &Mesh, node: u64) -> usize {
    mesh.ids()
        .iter()
        .position(|id| *id == node)
        .expect("a node of the mesh")
}

fn addresses(mesh: &Mesh) -> Vec<String> {
    let endpoints = mesh.endpoints();
    let addresses = endpoints
        .iter()
        .map(|api| api.strip_prefix("https://").unwrap().to_owned());
    addresses.collect()
}

/// The reason why a stream ended.
enum End {
    /// The stream broke or could not be opened. The watcher resumes from its last token.
    Broken,
    /// The node sent an error code and a token to resume from.
    Refused { code: String, token: String },
}

impl End {
    /// Converts a problem document.
    fn of(problem: &Value) -> Self {
        let text = |name: &str| problem[name].as_str().unwrap_or_default().to_owned();
        match text("code") {
            code if code.is_empty() => Self::Broken,
            code => Self::Refused {
                code,
                token: text("token"),
            },
        }
    }
}

fn broken<E>(_: E) -> End {
    End::Broken
}

/// A watcher's state between streams.
struct Reading {
    addresses: Vec<String>,
    tls: Tls,
    bearer: String,
    form: Form,
    token: String,
    /// If true, a watch without a token begins with a snapshot.
    snapshot: bool,
    taken: Arc<Mutex<EventLog>>,
}

impl Reading {
    async fn run(mut self, mut course: watch::Receiver<Course>, streams: Arc<AtomicU64>) {
        let mut here = *course.borrow_and_update();
        loop {
            streams.fetch_add(1, Ordering::Relaxed);
            let address = self.addresses[here.at].clone();
            tokio::select! {
                end = self.read(&address) => {
                    if let Err(end) = end {
                        self.over(end);
                    }
                    if here.moves {
                        here.at = (here.at + 1) % self.addresses.len();
                    }
                }
                changed = course.changed() => match changed {
                    Ok(()) => here = *course.borrow_and_update(),
                    Err(_) => return,
                },
            }
            tokio::time::sleep(AGAIN_AFTER).await;
        }
    }

    /// Records the end of a stream.
    fn over(&mut self, end: End) {
        let End::Refused { code, token } = end else { return };
        if code == "compacted" || code == "diverged" {
            self.token = String::new();
            self.snapshot = true;
        } else if !token.is_empty() {
            self.token = token;
        }
        lock(&self.taken).told.push(WatchEvent::Refused(code));
    }

    fn take(&mut self, message: v1::WatchMessage) {
        if !message.token.is_empty() {
            self.token.clone_from(&message.token);
        }
        lock(&self.taken).take(message);
    }

    async fn read(&mut self, address: &str) -> Result<(), End> {
        match self.form {
            Form::Grpc => self.read_messages(address).await,
            Form::Sse1 => {
                let stream = self.tls.connect(address, b"http/1.1").await.map_err(broken)?;
                let (mut send, connection) = start_h1(stream).await.map_err(broken)?;
                let _connection = AbortOnDropHandle::new(connection);
                let mut request = self.request(address);
                request.headers_mut().insert("host", address.parse().unwrap());
                *request.uri_mut() = request.uri().path_and_query().unwrap().as_str().parse().unwrap();
                let response = send.send_request(request).await.map_err(broken)?;
                self.read_events(response).await
            }
            Form::Sse2 => {
                let (mut send, _connection) = self.connect_h2(address).await?;
                let response = send.send_request(self.request(address)).await.map_err(broken)?;
                self.read_events(response).await
            }
            Form::Sse3 => {
                let connecting = tokio::time::timeout(HANDSHAKE, self.tls.connect_h3(address));
                let client = connecting.await.map_err(broken)?.map_err(broken)?;
                let sent = tokio::time::timeout(SILENCE, client.send(self.request(address)));
                let response = sent.await.map_err(broken)?.map_err(broken)?;
                self.read_events(response).await
            }
        }
    }

    /// Builds the request for an unfiltered event stream that resumes from the token.
    fn request(&self, address: &str) -> Request<Empty<Bytes>> {
        let snapshot = self.snapshot;
        let uri = format!("https://{address}/meshkit/watch?progressInterval=0.2s&snapshot={snapshot}");
        let mut request = Request::get(uri).header("authorization", &self.bearer);
        if !self.token.is_empty() {
            request = request.header("last-event-id", &self.token);
        }
        request.body(Empty::new()).unwrap()
    }

    async fn connect_h2<B>(
        &self,
        address: &str,
    ) -> Result<(hyper::client::conn::http2::SendRequest<B>, AbortOnDropHandle<()>), End>
    where
        B: Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: std::error::Error + Send + Sync,
    {
        let stream = self.tls.connect(address, b"h2").await.map_err(broken)?;
        let (send, connection) = start_h2(stream).await.map_err(broken)?;
        Ok((send, AbortOnDropHandle::new(connection)))
    }

    async fn read_events<B: Body<Data = Bytes> + Unpin>(&mut self, mut response: Response<B>) -> Result<(), End> {
        if response.status() != 200 {
            let body = response.into_body().collect().await.map_err(broken)?.to_bytes();
            return Err(serde_json::from_slice(&body).map_or(End::Broken, |problem| End::of(&problem)));
        }
        let patience = if self.form == Form::Sse3 { SILENCE } else { PATIENCE };
        let mut parser = sse::Parser::default();
        while let Some(frame) = tokio::time::timeout(patience, response.body_mut().frame())
            .await
            .map_err(broken)?
        {
            if let Ok(data) = frame.map_err(broken)?.into_data() {
                parser.push(&data);
            }
            parser.try_for_each(|event| self.event(&event))?;
        }
        Ok(())
    }

    fn event(&mut self, arrived: &sse::Event) -> Result<(), End> {
        let data: Value = serde_json::from_str(arrived.data()).unwrap();
        let event = arrived.name();
        if event == "error" {
            return Err(End::of(&data));
        }
        assert!(data.get(event).is_some(), "an event {event} with {data}");
        let message: v1::WatchMessage = proto::json::from_slice(data.to_string().as_bytes()).unwrap();
        assert_eq!(message.token, arrived.id(), "{event}");
        self.take(message);
        Ok(())
    }

    async fn read_messages(&mut self, address: &str) -> Result<(), End> {
        let (send, _connection) = self.connect_h2(address).await?;
        let origin = format!("https://{address}").parse().unwrap();
        let mut client = WatchServiceClient::with_origin(Sending(send), origin);
        let mut request = tonic::Request::new(v1::WatchRequest {
            token: self.token.clone(),
            snapshot: self.snapshot,
            progress_interval: prost_types::Duration::try_from(Duration::from_millis(200)).ok(),
            ..Default::default()
        });
        let metadata = request.metadata_mut();
        metadata.insert("authorization", self.bearer.parse().unwrap());
        let mut messages = client
            .watch(request)
            .await
            .map_err(|status| ended(&status))?
            .into_inner();
        while let Some(message) = messages.message().await.map_err(|status| ended(&status))? {
            self.take(message);
        }
        Ok(())
    }
}

/// Converts the status of a gRPC stream. Only a status from the node has details.
fn ended(status: &tonic::Status) -> End {
    if status.details().is_empty() {
        return End::Broken;
    }
    let error = api_client::Error::from_status(status);
    End::Refused {
        code: error.code().to_owned(),
        token: error.problem().token.clone(),
    }
}

/// Adapts an HTTP/2 connection for a gRPC client.
#[derive(Clone)]
struct Sending(hyper::client::conn::http2::SendRequest<tonic::body::Body>);

impl tower::Service<Request<tonic::body::Body>> for Sending {
    type Response = Response<hyper::body::Incoming>;
    type Error = hyper::Error;
    type Future = std::pin::Pin<Box<dyn Future<Output = Result<Self::Response, hyper::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), hyper::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> Self::Future {
        Box::pin(self.0.send_request(request))
    }
}
