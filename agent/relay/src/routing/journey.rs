//! The states of one request, from its arrival until a service has it or the agent gives up.
//!
//! ```text
//!             +--> Waking --+
//!             +--> Paused --+
//!             |             |
//! arrival --> Deciding <----+------ Refused --> 421 to the peer that sent it, or 503
//!             |                       ^
//!             +--> Sending -----------+
//!                     |
//!                     +--> the service's response, or an error after which a repeat is not safe
//! ```

use std::pin::pin;

use api_client::Route;
use futures::future::BoxFuture;
use http::{StatusCode, request::Parts};
use tokio::{sync::SemaphorePermit, time::Instant};

use super::{
    Call, Failure, Outcome, Relay, RequestRules, Serve,
    causes::OVERLOADED,
    held::{self, HeldRequest},
    hop::Hop,
    mint,
    routing_key::RoutingKey,
    running::{Access, Running},
};
use crate::{
    backend::{self, Backend, Guard, OwnedKey},
    custody::{Label, Refusal, SLOW},
    http::{
        headers::{self, Origin},
        replay::Upload,
    },
    key::prefix::may_be_below,
    report::{Cause, Fault, Record, Stage},
};

#[expect(clippy::large_enum_variant, reason = "a box would cost each request an allocation")]
enum State {
    /// This peer asks itself whether it may serve the key now.
    Deciding,
    /// This peer owns the key, but admits no request until this resolves.
    Paused(BoxFuture<'static, ()>),
    /// This peer owns the key, whose own process is starting or stopping until this resolves.
    Waking(BoxFuture<'static, Guard>),
    /// With the right to run it, the request goes to the local service. Otherwise it goes to the key's owner.
    Sending(Option<Running>),
    /// No service has seen the request. The route is the one that did not help.
    Refused(Fault, Option<Route>),
}

/// The party that has sent the request here, which decides how far it may travel.
enum Sender {
    /// It may go to any peer.
    Client,
    /// It goes no further. If this peer cannot serve it, the sender looks for the owner again.
    Peer(Hop),
    /// The peer that sent it has not kept its body, so this one must find the owner.
    PeerWithoutBody(Hop),
}

impl Sender {
    fn allows(&self, route: &Route) -> bool {
        match self {
            Self::Client => true,
            Self::Peer(_) => false,
            Self::PeerWithoutBody(hop) => hop.may_take(route),
        }
    }
}

struct Journey<'a, S> {
    relay: &'a Relay,
    call: &'a mut Call,
    record: &'a mut Record,
    local: &'a mut S,
    /// `None` if any peer's service takes the request.
    key: Option<&'a [u8]>,
    /// Present if this peer has minted the key, because these rules found none.
    minted_by: Option<&'a RequestRules>,
    sender: Sender,
    /// Present from the request's first wait on.
    held: Option<HeldRequest<'a>>,
    /// The turn in which a held request makes its next attempt.
    turn: Option<SemaphorePermit<'a>>,
    /// Keeps a process that has started for this request from counting as idle before the request has reached it.
    waiter: Option<Guard>,
}

impl Relay {
    pub(super) async fn route(
        &self,
        rules: &RequestRules,
        mut head: Parts,
        upload: Upload,
        origin: Option<Origin>,
        record: &mut Record,
        local: &mut impl Serve,
    ) -> Outcome {
        let hop = self.peers.receive(&mut head, self.owner.as_deref())?;
        let mut call = Call::of(head, upload, rules, self.settings.response_timeout)?;

        // Only a peer is believed about the client's address, and about a wait that excuses the request's load.
        let is_from_peer = hop.as_ref().is_some_and(|hop| hop.is_proven);
        call.is_backlog &= is_from_peer;
        if !is_from_peer && let Some(origin) = origin {
            headers::add_origin(&mut call.head.headers, origin);
        }
        if let Some(texts) = &mut record.texts {
            texts.is_from_peer = is_from_peer;
        }

        // A peer's request is checked too, because a proxy does not know the path of the hooks.
        if let Some(refused) = &self.settings.refused_path
            && may_be_below(refused, call.head.uri.path(), &call.head.headers)
        {
            return Err(Failure::ReservedPath);
        }

        let key = self.routing_key(rules, &mut call).await;
        record.lacks_key = key.is_err();
        let key = key?;
        let minted_by = matches!(key, RoutingKey::Minted(_)).then_some(rules);
        let key = key.as_bytes();

        let secrecy = rules.secrecy(self.settings.no_key);
        call.label = Label::of(&call.head, secrecy, key);
        if let Some(key) = key {
            self.reporter.note_key(record, &call.head, secrecy, key);
        }

        let mut journey = Journey {
            relay: self,
            call: &mut call,
            record,
            local,
            key,
            minted_by,
            sender: hop.map_or(Sender::Client, Sender::Peer),
            held: None,
            turn: None,
            waiter: None,
        };
        journey.run().await
    }
}

impl<'a, S: Serve> Journey<'a, S> {
    async fn run(&mut self) -> Outcome {
        if let Some((key, reader)) = self.choose_reader()
            && let Some(outcome) = Box::pin(self.send_to_reader(key, &reader)).await
        {
            return outcome;
        }

        let mut state = State::Deciding;
        loop {
            state = match state {
                State::Deciding => self.decide()?,
                State::Waking(process) => {
                    self.wait_for_process(process).await?;
                    State::Deciding
                }
                State::Paused(pause) => {
                    self.wait_for_admission(pause).await?;
                    State::Deciding
                }
                State::Sending(running) => match self.send(running).await {
                    Ok(outcome) => return outcome,
                    Err((why, tried)) => State::Refused(why, tried),
                },
                State::Refused(why, tried) => {
                    self.wait_for_owner(why, tried).await?;
                    State::Deciding
                }
            };
        }
    }

    fn decide(&mut self) -> Result<State, Failure> {
        let waiter = self.waiter.take();
        if self.held.is_some() || waiter.is_some() {
            self.record.held = self.record.began.elapsed();
        }
        self.call.is_backlog |= self.record.held > SLOW;

        let Some(owner) = &self.relay.owner else {
            return Ok(State::Sending(None));
        };
        // A client's read has already had its chance at a reader.
        let access = match self.sender {
            _ if !self.call.is_read => Access::Write,
            Sender::Client => Access::ReadOnOwner,
            Sender::Peer(_) | Sender::PeerWithoutBody(_) => Access::Read,
        };
        match owner.admit(self.key, access, self.call) {
            Ok(running) => self.find_process(running),
            Err(Refusal::NotOwner) => Ok(State::Sending(None)),
            Err(Refusal::Wait(pause)) => Ok(State::Paused(pause)),
        }
    }

    /// A request gives its admission back while its key's process starts. Otherwise one slow start would delay a whole shard's move.
    fn find_process(&mut self, mut running: Running) -> Result<State, Failure> {
        let Some(backends) = &self.relay.backends else {
            return Ok(State::Sending(Some(running)));
        };
        let key = match (self.key, running.work.hash(), &running.claim) {
            (Some(bytes), Some(hash), Some(claim)) => Some(OwnedKey { bytes, hash, claim }),
            _ => None,
        };
        let state = match backends.find(key) {
            Backend::Ready(visit) => {
                running.visit = Some(visit);
                return Ok(State::Sending(Some(running)));
            }
            // The attempt then fails like one whose connection is refused.
            Backend::Refused(backend::Refusal::NotRunning) => return Ok(State::Sending(Some(running))),
            Backend::Refused(backend::Refusal::Final(status, fault)) => Err(Failure::NoProcess(status, fault)),
            Backend::Coming(process) => Ok(State::Waking(process)),
        };

        running.work.is_ended = true;
        self.record.shard = running.shard();
        self.record.route = None;
        state
    }

    async fn wait_for_process(&mut self, process: BoxFuture<'static, Guard>) -> Result<(), Failure> {
        self.turn = None;
        let why = Cause::Starting.with("the key's process is still starting");
        self.record.stage = Stage::Hold;
        self.record.fault = Some(why.clone());

        let waited = Box::pin(self.relay.turn_after(self.record.began, process)).await;
        let (waiter, turn) = waited.ok_or(Failure::NoProcess(StatusCode::SERVICE_UNAVAILABLE, why))?;
        self.waiter = Some(waiter);
        self.turn = Some(turn);
        Ok(())
    }

    async fn wait_for_admission(&mut self, pause: BoxFuture<'static, ()>) -> Result<(), Failure> {
        self.turn = None;
        let why = self.relay.note_pause(self.record, self.key);
        let held = HeldRequest::ensure(&mut self.held, self.relay, &why)?;
        self.turn = Some(held.turn_after(pause).await.ok_or(Failure::Refused(why))?);
        Ok(())
    }

    /// Makes one attempt. Returns the final outcome, or the reason for another attempt and the route that did not help.
    async fn send(&mut self, running: Option<Running>) -> Result<Outcome, (Fault, Option<Route>)> {
        let retried_at = self.held.is_some().then(Instant::now);
        let turn = self.turn.take();
        let (outcome, tried) = held::in_turn(turn, pin!(self.attempt(running))).await;

        let why = match outcome {
            // The requests that a move has held arrive together.
            Err(Failure::Overloaded) if self.held.is_some() => Cause::Overloaded.with(OVERLOADED),
            Err(Failure::NotOwner(why)) => {
                // A late refusal comes from an owner that has held the request until its shard left.
                if let Some((held, retried_at)) = self.held.as_mut().zip(retried_at)
                    && retried_at.elapsed() > SLOW
                {
                    held.restart_hold();
                }
                why
            }
            Err(Failure::Refused(why)) => why,
            outcome => return Ok(outcome),
        };
        Err((why, tried))
    }

    /// Waits for the next attempt. Fails if the sender should make that, or if there can be none.
    async fn wait_for_owner(&mut self, why: Fault, tried: Option<Route>) -> Result<(), Failure> {
        self.record.stage = Stage::Hold;
        self.record.fault = Some(why.clone());

        if let Sender::Peer(hop) = &self.sender {
            if Box::pin(hop.may_return(&self.call.upload)).await {
                return Err(Failure::NotOwner(why));
            }
            self.sender = Sender::PeerWithoutBody(hop.clone());
        }
        if self.call.upload.attempt().is_none() {
            return Err(Failure::Refused(why));
        }

        let held = HeldRequest::ensure(&mut self.held, self.relay, &why)?;
        let turn = held.next_turn(self.key, tried.as_ref()).await;
        self.turn = Some(turn.ok_or(Failure::Refused(why))?);
        Ok(())
    }

    /// Sends the request once. If that fails, also returns the route that it took.
    async fn attempt(&mut self, running: Option<Running>) -> (Outcome, Option<Route>) {
        let relay = self.relay;
        let key = self.key.unwrap_or_default();
        if let Some(running) = running {
            let outcome = self.serve_here(running).await;
            let route = outcome.is_err().then(|| relay.router.owner(key));
            return (outcome, route.and_then(Result::ok));
        }

        let route = relay.router.owner(key);
        let why = match &route {
            Ok(to) if self.sender.allows(to) && relay.owner_named(to.peer()).is_none() => {
                return (self.forward(key, to).await, route.ok());
            }
            Ok(to) => relay.explain_refusal(key, to),
            Err(error) => Cause::NoOwner.with(error.detail().to_owned()),
        };
        self.record.shard = route.as_ref().ok().map(Route::shard);
        self.record.route = None;
        (Err(Failure::Refused(why)), route.ok())
    }

    async fn serve_here(&mut self, mut running: Running) -> Outcome {
        self.record.stage = self.call.shape.stage_at(Stage::Service);
        self.record.shard = running.shard();
        self.record.route = None;
        if !running.take_place(self.call.shape.is_stream) {
            return Err(Failure::Overloaded);
        }

        // A read is safe to repeat at the owner.
        let is_reader = running.is_reader();
        match self.local.serve(running, self.call).await {
            Ok(mut response) => {
                if let Some((rules, key)) = self.minted_by.zip(self.key) {
                    mint::set_cookie(rules, key, &self.call.head.headers, response.headers_mut());
                }
                Ok(response)
            }
            Err(Failure::Broken(why)) if is_reader => Err(Failure::Refused(why)),
            Err(Failure::Reset(reason)) if is_reader => Err(Failure::Refused(Cause::Broken.with(reason.to_string()))),
            outcome => outcome,
        }
    }

    async fn forward(&mut self, key: &[u8], to: &Route) -> Outcome {
        let shape = self.call.shape;
        let upload = self.call.upload.clone();
        // Boxed, so that a request that is served here needs less memory.
        let forwarded = Box::pin(self.relay.forward(self.call, self.record, key, to));
        shape.within_timeout(&upload, forwarded).await
    }

    /// Returns the key and the reader for a client's read, unless the owner was drawn.
    ///
    /// The choice ignores whether this peer could serve the read, so that reads spread from a single entry point too.
    fn choose_reader(&self) -> Option<(&'a [u8], Route)> {
        if !self.call.is_read || !matches!(self.sender, Sender::Client) {
            return None;
        }
        let key = self.key?;
        let route = self.relay.router.reader(key).ok()?;
        route.is_reader().then_some((key, route))
    }

    /// Returns `None` if the owner must serve the read instead.
    async fn send_to_reader(&mut self, key: &[u8], to: &Route) -> Option<Outcome> {
        let outcome = match self.relay.owner_named(to.peer()) {
            Some(own) => {
                let running = own.admit(Some(key), Access::Read, self.call).ok()?;
                match self.find_process(running).ok()? {
                    State::Sending(Some(running)) => self.serve_here(running).await,
                    _ => return None,
                }
            }
            None => self.forward(key, to).await,
        };

        match outcome {
            Ok(_) | Err(Failure::Invalid(_) | Failure::ReservedPath | Failure::Probe | Failure::TimedOut) => {
                Some(outcome)
            }
            Err(
                Failure::NotOwner(_)
                | Failure::Overloaded
                | Failure::NoProcess(..)
                | Failure::Refused(_)
                | Failure::Broken(_)
                | Failure::Reset(_),
            ) => None,
        }
    }
}
