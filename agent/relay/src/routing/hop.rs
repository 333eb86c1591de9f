//! The headers of a request between two peers, and the probe that tells a peer from a stranger.
//!
//! The shard map names a dead owner until its lease has ended, and another program may have its address by then. So a
//! client's request goes to an endpoint only after that has refused a probe in the way that only a peer does.
//! That answer counts only while a connection to the endpoint stays open.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api_client::{Route, peer::RequestEnd};
use futures::future::{BoxFuture, FutureExt as _, Shared};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header::HOST, request::Parts};
use http_body_util::{BodyExt as _, Limited};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, timeout},
};

use super::{
    call::{Call, Failure},
    proof::Proofs,
    running::Owner,
};
use crate::{
    http::{
        client::{CONNECT_TIMEOUT, Client},
        contact::Contact,
        headers,
        replay::{Attempt, Upload},
        reply::{self, Body},
    },
    report::{Cause, Reporter},
};

const ONE: HeaderValue = HeaderValue::from_static("1");
const TWO: HeaderValue = HeaderValue::from_static("2");
const VERSION_SUFFIX: &str = ";2";
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_BODY_BYTES_MAX: usize = 4_096;
pub(super) const PROBE_EVERY: Duration = Duration::from_secs(1);
/// The longest wait for the end of a body whose sender might be able to repeat it.
const READ_AHEAD_MAX: Duration = Duration::from_millis(100);
const DETAIL_CHARS_MAX: usize = 400;

#[derive(Clone)]
enum ProbeResult {
    /// A peer has the endpoint for as long as this contact lasts.
    Peer(Contact),
    /// The endpoint takes no connection, or another program responds there. The peer may still finish its requests.
    NoPeer(String),
    Silent,
}

type Probe = (Instant, Shared<BoxFuture<'static, ProbeResult>>);

/// The peers of one namespace.
pub(super) struct Peers {
    pub client: Arc<Client>,
    /// The value of `Mesh-Namespace`: the namespace's name, and the version of the protocol.
    namespace: HeaderValue,
    proofs: Arc<Proofs>,
    /// The latest probe of each endpoint.
    probes: Mutex<BTreeMap<String, Probe>>,
    /// The endpoints that [`Peers::investigate`] probes now, and the requests that have timed out there.
    suspects: Mutex<BTreeMap<String, u64>>,
}

/// A request that says that another peer has sent it.
#[derive(Clone)]
pub(super) struct Hop {
    /// If false, the sender may be a client, or a proxy that has not got the forwarding key yet.
    pub is_proven: bool,
    /// The fence of the sender's route, if the body may be too long to be sent again.
    fence: Option<HeaderValue>,
}

impl Hop {
    /// Returns true if the sender should find the owner. Otherwise this peer must, because only it has the body.
    pub async fn may_return(&self, upload: &Upload) -> bool {
        if self.fence.is_some() {
            timeout(READ_AHEAD_MAX, upload.read_ahead()).await.ok();
        }
        self.fence.is_none() || upload.is_short()
    }

    /// Returns true if a route is newer than the sender's. Tokens never fall, so no request goes in a circle.
    pub fn may_take(&self, route: &Route) -> bool {
        self.fence.as_ref().is_some_and(|fence| *fence < route.token().fence())
    }
}

impl ProbeResult {
    fn of_response<B>(endpoint: &str, response: &Response<B>, contact: Contact) -> Self {
        let (status, fields) = (response.status(), response.headers());
        let is_refusal = status == StatusCode::MISDIRECTED_REQUEST
            && fields.contains_key(headers::REFUSED)
            && fields.get(headers::HOP).is_some_and(|version| version == TWO);
        match status.as_u16() {
            _ if is_refusal => Self::Peer(contact),
            // A sidecar has answered in the peer's place.
            502..=504 => Self::NoPeer(format!("the peer at {endpoint} cannot be reached: {status}")),
            _ => Self::NoPeer(format!(
                "a program that is no peer responds at {endpoint}: it answers a probe with {status}"
            )),
        }
    }

    /// Returns the reason why no request may go to the endpoint.
    fn into_failure(self, endpoint: &str) -> Option<String> {
        match self {
            Self::Peer(_) => None,
            Self::NoPeer(why) => Some(why),
            Self::Silent => Some(format!("the peer at {endpoint} does not respond")),
        }
    }

    /// Returns the time for which requests rely on it.
    fn lifetime(&self) -> Duration {
        match self {
            Self::Peer(contact) if contact.lasts() => Duration::MAX,
            Self::Peer(_) | Self::NoPeer(_) | Self::Silent => Duration::ZERO,
        }
    }
}

impl Peers {
    pub fn new(client: Arc<Client>, namespace: &str, proofs: Arc<Proofs>) -> Arc<Self> {
        Arc::new(Self {
            client,
            namespace: format!("{namespace}{VERSION_SUFFIX}").parse().unwrap_or(ONE),
            proofs,
            probes: Mutex::default(),
            suspects: Mutex::default(),
        })
    }

    /// Turns a client's request into one for a peer.
    pub fn address(&self, head: &mut Parts, call: &Call, to: &Route) {
        let fields = &mut head.headers;
        fields.insert(headers::HOP, TWO);
        fields.insert(headers::NAMESPACE, self.namespace.clone());
        headers::set(fields, headers::PEER, to.peer());
        if let Some(proof) = self.proofs.proof_for(to.peer()) {
            fields.insert(headers::PROOF, proof);
        }
        // The client then sets the endpoint as the host, by which a sidecar may route.
        if let Some(host) = fields.remove(HOST) {
            fields.insert(headers::CLIENT_HOST, host);
        }
        if !to.is_reader() && !call.upload.is_short() {
            headers::set(fields, headers::ROUTE, to.token().fence());
        }
        if call.is_backlog {
            fields.insert(headers::BACKLOG, ONE);
        }
        if call.is_nested {
            fields.insert(headers::NESTED, ONE);
        }
    }

    /// Gives a peer's request its client's host again. Returns `None` for a client's request. A proxy is no peer.
    pub fn receive(&self, head: &mut Parts, own: Option<&Owner>) -> Result<Option<Hop>, Failure> {
        if head.headers.remove(headers::HOP).is_none() {
            return Ok(None);
        }

        let namespace = head.headers.remove(headers::NAMESPACE);
        let peer = head.headers.remove(headers::PEER);
        if namespace.as_ref().is_some_and(|name| name == "?") {
            return Err(Failure::Probe);
        }
        let is_meant = |own: &&Owner| {
            peer.iter().all(|peer| peer == own.member.id()) && namespace.iter().all(|name| self.is_own_namespace(name))
        };
        let Some(own) = own.filter(is_meant) else {
            let own = own.map_or("a proxy".to_owned(), |own| format!("peer {}", own.member.id()));
            let detail = format!("the owner's address leads to {own}: check the owner's --advertise");
            return Err(Failure::NotOwner(Cause::Unreachable.with(detail)));
        };

        let is_proven = self
            .proofs
            .accepts(own.member.id(), head.headers.remove(headers::PROOF).as_ref());
        // A proxy that has started without a quorum has no proof, and its requests still need their host.
        // A client gains nothing: if it can name this peer's endpoint as the host, it can name any other too.
        if let Some(host) = namespace.and(peer).and(head.headers.remove(headers::CLIENT_HOST))
            && (is_proven || has_host(head, &own.endpoint))
        {
            set_host(head, host)?;
        }
        Ok(Some(Hop {
            is_proven,
            fence: head.headers.remove(headers::ROUTE),
        }))
    }

    /// A sender of release 0.5.0 omits the version for a minute after a stranger at this address has answered its probe.
    fn is_own_namespace(&self, name: &HeaderValue) -> bool {
        let own = self.namespace.as_bytes();
        name.as_bytes() == own || own.strip_suffix(VERSION_SUFFIX.as_bytes()) == Some(name.as_bytes())
    }

    /// Fails if a peer's response says that its service has not seen the request.
    pub fn check<B>(peer: &str, response: &Response<B>) -> Result<(), Failure> {
        match response.headers().get(headers::REFUSED) {
            Some(_) if response.status() == StatusCode::MISDIRECTED_REQUEST => {
                let detail = match response.headers().get(headers::DETAIL) {
                    Some(text) => format!("{:.DETAIL_CHARS_MAX$}", String::from_utf8_lossy(text.as_bytes())),
                    None => format!("peer {peer} does not serve the key"),
                };
                let cause = Cause::read(response.headers()).unwrap_or(Cause::NotOwner);
                Err(Failure::NotOwner(cause.with(detail)))
            }
            Some(why) if why == "overloaded" => Err(Failure::Overloaded),
            Some(_) | None => Ok(()),
        }
    }

    /// Fails unless a peer is known to listen at the endpoint.
    pub async fn require_peer_at(&self, endpoint: &str, version: Version) -> Result<(), Failure> {
        let result = self.probe(endpoint, version, ProbeResult::lifetime).await;
        match result.into_failure(endpoint) {
            Some(why) => Err(Failure::Refused(Cause::Unreachable.with(why))),
            None => Ok(()),
        }
    }

    /// Makes the next request to an endpoint wait for a probe. A peer may have lost its address with connections still open.
    pub fn forget(&self, endpoint: &str) {
        let mut probes = self.probes.lock();
        // Other requests share a probe that still runs.
        if probes.get(endpoint).is_some_and(|(_, answer)| answer.peek().is_some()) {
            probes.remove(endpoint);
        }
    }

    /// Tells the mesh if a peer that has left a request unanswered cannot be reached. No request waits for this probe.
    /// Such a peer counts no request, so one that `is_uncounted` here is then counted after all.
    pub fn investigate(
        self: &Arc<Self>,
        peer: &str,
        endpoint: &str,
        version: Version,
        reporter: &Arc<Reporter>,
        is_uncounted: bool,
    ) {
        let Ok(runtime) = Handle::try_current() else { return };
        let mut suspects = self.suspects.lock();
        if let Some(uncounted) = suspects.get_mut(endpoint) {
            *uncounted += u64::from(is_uncounted);
            return;
        }
        suspects.insert(endpoint.to_owned(), u64::from(is_uncounted));
        drop(suspects);

        let this = Arc::clone(self);
        let reporter = Arc::clone(reporter);
        let peer = peer.to_owned();
        let endpoint = endpoint.to_owned();
        runtime.spawn(async move {
            let pause = sleep(PROBE_EVERY);
            let result = ask(Arc::clone(&this.client), endpoint.clone(), version).await;
            if matches!(result, ProbeResult::NoPeer(_)) {
                this.forget(&endpoint);
            }
            let failure = result.into_failure(&endpoint);
            if let Some((serving, why)) = reporter.serving().zip(failure.as_ref()) {
                serving.report_unreachable(&peer, why);
            }

            pause.await;
            let uncounted = this.suspects.lock().remove(&endpoint).unwrap_or(0);
            if failure.is_some() {
                (0..uncounted).for_each(|_| reporter.count_for_mesh(RequestEnd::Undelivered));
            }
        });
    }

    /// Resolves once a peer is frozen or cut off.
    pub async fn until_silent(&self, endpoint: &str, version: Version) {
        while !matches!(
            self.probe(endpoint, version, |_| PROBE_EVERY).await,
            ProbeResult::Silent
        ) {
            sleep(PROBE_EVERY).await;
        }
    }

    /// Returns the running or a recent probe, or else starts one.
    fn probe(
        &self,
        endpoint: &str,
        version: Version,
        lifetime: fn(&ProbeResult) -> Duration,
    ) -> Shared<BoxFuture<'static, ProbeResult>> {
        let is_recent = |(began, answer): &Probe, lifetime: fn(&ProbeResult) -> Duration| {
            answer.peek().is_none_or(|answer| began.elapsed() < lifetime(answer))
        };
        let mut probes = self.probes.lock();
        if let Some((_, answer)) = probes.get(endpoint).filter(|probe| is_recent(probe, lifetime)) {
            return answer.clone();
        }
        let answer = ask(Arc::clone(&self.client), endpoint.to_owned(), version)
            .boxed()
            .shared();
        tokio::spawn(answer.clone());
        if probes
            .insert(endpoint.to_owned(), (Instant::now(), answer.clone()))
            .is_none()
        {
            probes.retain(|_, probe| is_recent(probe, |answer| answer.lifetime().max(PROBE_TIMEOUT)));
        }
        answer
    }
}

fn has_host(head: &Parts, endpoint: &str) -> bool {
    let authority = head.uri.authority().map(|authority| authority.as_str().as_bytes());
    let host = authority.or(head.headers.get(HOST).map(HeaderValue::as_bytes));
    host.is_some_and(|host| host.eq_ignore_ascii_case(endpoint.as_bytes()))
}

fn set_host(head: &mut Parts, host: HeaderValue) -> Result<(), Failure> {
    if head.uri.authority().is_some() {
        let mut uri = head.uri.clone().into_parts();
        uri.authority = host.as_bytes().try_into().ok();
        head.uri = Uri::from_parts(uri).map_err(|_| Failure::Invalid("the host is invalid".to_owned()))?;
    }
    head.headers.insert(HOST, host);
    Ok(())
}

/// Returns a request that no peer gives to its service, because no namespace has that name.
pub(super) fn probe_request(version: Version) -> Request<Attempt> {
    let (mut head, body) = Request::new(Attempt::default()).into_parts();
    (head.method, head.version) = (Method::OPTIONS, version);
    head.headers.insert(headers::HOP, ONE);
    head.headers.insert(headers::NAMESPACE, HeaderValue::from_static("?"));
    Request::from_parts(head, body)
}

/// Probes an endpoint once. Returns the reason why no request may go there.
pub(super) async fn probe_once(client: &Arc<Client>, endpoint: &str) -> Option<String> {
    let result = ask(Arc::clone(client), endpoint.to_owned(), Version::HTTP_11).await;
    result.into_failure(endpoint)
}

async fn ask(client: Arc<Client>, endpoint: String, version: Version) -> ProbeResult {
    let began = Instant::now();
    let (head, body) = probe_request(version).into_parts();
    match timeout(PROBE_TIMEOUT, client.send(&endpoint, head, body)).await {
        Ok(Ok(response)) => {
            let result = ProbeResult::of_response(&endpoint, &response, client.contact_with(&endpoint));
            // An unread body would close the connection. If the read fails, the next request only needs another probe.
            let body = Limited::new(response.into_body(), PROBE_BODY_BYTES_MAX);
            timeout(PROBE_TIMEOUT.saturating_sub(began.elapsed()), body.collect())
                .await
                .ok();
            result
        }
        Ok(Err(error)) if began.elapsed() < CONNECT_TIMEOUT => ProbeResult::NoPeer(error.why()),
        Ok(Err(_)) | Err(_) => ProbeResult::Silent,
    }
}

/// Returns the response to a probe, and to a peer's request for a key that is not served here.
pub(super) fn refusal(detail: Option<&str>) -> Response<Body> {
    let mut response = reply::text(StatusCode::MISDIRECTED_REQUEST, "this peer does not serve the key");
    headers::set(response.headers_mut(), headers::REFUSED, "not_owner");
    response.headers_mut().insert(headers::HOP, TWO);
    if let Some(detail) = detail {
        headers::set(response.headers_mut(), headers::DETAIL, detail);
    }
    response
}
