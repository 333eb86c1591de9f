//! `peers.join`

use core::net::SocketAddr;
use std::sync::Arc;

use super::{fence::fence_batch, forget::forget};
use crate::{
    Effects, Event, Handler, JoinPeer, JoinPeerWithLease, JoinPeerWithRanges, JoinPeerWithRules, Record, Rejection,
    Revision, Rule, ServiceId, View, check,
    handlers::{check_quota, check_rules_size, feature_level_of_rules},
    record::{Health, JoinedProcess, Kind, Namespace, NamespacePhase, Peer, PeerRules, PeerSpec, Recovery},
};

/// The parts of a join that later feature levels have added.
#[derive(Default, Clone, Copy)]
struct JoinOptions<'a> {
    lease_ms: Option<u64>,
    accepts_ranges: bool,
    requests: Option<&'a PeerRules>,
    last_heartbeat: Option<Revision>,
}

impl Handler for JoinPeer {
    fn action(&self) -> &'static str {
        "peers.join"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Peer, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::FIELDS_VALID,
            check::SERVICE_EXISTS,
            check::CLIENT_SUPPORTED,
            check::NAME_OF_SERVICE,
            check::NAME_FREE,
            check::JOINED_BELOW_LIMIT,
            check::PEERS_BELOW_LIMIT,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        self.join(view, JoinOptions::default())
    }
}

impl Handler for JoinPeerWithLease {
    fn action(&self) -> &'static str {
        self.join.action()
    }

    fn target(&self) -> Option<(Kind, String)> {
        self.join.target()
    }

    fn min_feature_level(&self) -> u32 {
        4
    }

    fn rules(&self) -> &'static [&'static Rule] {
        self.join.rules()
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let options = JoinOptions {
            lease_ms: Some(self.lease_ms),
            ..JoinOptions::default()
        };
        self.join.join(view, options)
    }
}

impl Handler for JoinPeerWithRanges {
    fn action(&self) -> &'static str {
        self.join.action()
    }

    fn target(&self) -> Option<(Kind, String)> {
        self.join.target()
    }

    fn min_feature_level(&self) -> u32 {
        4
    }

    fn rules(&self) -> &'static [&'static Rule] {
        self.join.rules()
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let options = JoinOptions {
            lease_ms: self.lease_ms,
            accepts_ranges: true,
            ..JoinOptions::default()
        };
        self.join.join(view, options)
    }
}

impl Handler for JoinPeerWithRules {
    fn action(&self) -> &'static str {
        self.join.action()
    }

    fn target(&self) -> Option<(Kind, String)> {
        self.join.target()
    }

    fn min_feature_level(&self) -> u32 {
        feature_level_of_rules(&self.requests.rules)
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::FIELDS_VALID,
            check::SERVICE_EXISTS,
            check::CLIENT_SUPPORTED,
            check::RULES_AGREE,
            check::NAME_OF_SERVICE,
            check::NAME_FREE,
            check::JOINED_BELOW_LIMIT,
            check::PEERS_BELOW_LIMIT,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let options = JoinOptions {
            lease_ms: self.lease_ms,
            accepts_ranges: self.accepts_ranges,
            requests: Some(&self.requests),
            last_heartbeat: self.last_heartbeat,
        };
        self.join.join(view, options)
    }
}

impl JoinPeer {
    fn join(&self, view: &View<'_>, options: JoinOptions<'_>) -> Result<Effects, Rejection> {
        let accepts_ranges = options.accepts_ranges;
        view.check_result(check::FIELDS_VALID, self.check_fields(view, options.lease_ms))?;
        let exists = view.mesh.has_service(&self.service);
        view.check(check::SERVICE_EXISTS, u8::from(exists), 1, exists, || {
            Rejection::ServiceUnknown {
                service: self.service.clone(),
            }
        })?;
        self.check_supported(view, accepts_ranges)?;
        if let Some(requests) = options.requests {
            view.check_result(
                check::RULES_AGREE,
                self.check_rules(view, requests, options.last_heartbeat),
            )?;
        }
        let Some(before) = view.mesh.peer(&self.id) else {
            let evicted = self.make_room(view)?;
            let peer = Peer::new(self.id.clone(), self.spec.clone());
            return Ok(self.assign_name(view, peer, options).and(evicted));
        };
        let holder = before.service().map_or("a registered peer", ServiceId::as_str);
        let is_own = before.service() == Some(&self.service);
        view.check(check::NAME_OF_SERVICE, holder, &self.service, is_own, || {
            Rejection::AlreadyExists {
                kind: "peer".to_owned(),
                id: self.id.to_string(),
                current: before.meta.etag(),
            }
        })?;
        let mut after = before.clone();
        after.spec = PeerSpec {
            role: after.spec.role,
            metadata: after.spec.metadata,
            ..self.spec.clone()
        };
        let Some(joined) = self.as_same_process(before) else {
            self.check_name_free(view, before)?;
            if before.accepts_ranges() && !accepts_ranges {
                self.check_inherits_no_ranges(view)?;
            }
            return Ok(self.assign_name(view, after, options));
        };
        after.joined = Some(Arc::new(JoinedProcess {
            subject: view.origin.actor.clone(),
            credential_issued_s: self.credential_issued_s,
            // Its first join may have come before feature level 4.
            accepts_ranges: joined.accepts_ranges || accepts_ranges,
            requests: options.requests.or(before.requests()).cloned().map(Arc::new),
            ..joined.clone()
        }));
        Ok(match after == *before {
            true => Effects::unchanged(),
            false => Effects::default().put(Record::Peer(after.into())),
        })
    }

    fn as_same_process<'a>(&self, peer: &'a Peer) -> Option<&'a JoinedProcess> {
        peer.joined
            .as_deref()
            .filter(|joined| joined.secret_hash == Some(self.secret_hash))
    }

    fn check_fields(&self, view: &View<'_>, lease_ms: Option<u64>) -> Result<(), Rejection> {
        self.spec.check(view.mesh.feature_level())?;
        if lease_ms.is_some_and(|lease_ms| lease_ms < statemachine_rules::LEASE_MIN_MS) {
            return Err(Rejection::invalid("lease", "must be at least 1s"));
        }
        let mut addresses = self
            .spec
            .endpoints
            .iter()
            .filter_map(|endpoint| endpoint.parse::<SocketAddr>().ok());
        if let Some(address) = addresses.find(|address| address.ip().to_canonical().is_unspecified()) {
            let why = format!("`{address}` is a listen address; give the address that routers connect to");
            return Err(Rejection::invalid("endpoints", why));
        }
        let joined = view.mesh.peer(&self.id).and_then(|peer| self.as_same_process(peer));
        if joined.is_some_and(|joined| view.mesh.is_peer_revoked(&self.id, joined)) {
            return Err(Rejection::invalid(
                "nonce",
                "its secret was revoked; restart the process",
            ));
        }
        Ok(())
    }

    /// Rejects a process whose rules contradict those of its namespace or of a live peer, or may have come to do so since it has started.
    fn check_rules(&self, view: &View<'_>, own: &PeerRules, last_heartbeat: Option<Revision>) -> Result<(), Rejection> {
        check_rules_size(&own.rules)?;
        let namespace = view.mesh.namespace(&own.namespace);
        let Some(namespace) = namespace.filter(|one| one.service_name() == self.service.as_str()) else {
            let why = format!("service `{}` has no namespace `{}`", self.service, own.namespace);
            return Err(Rejection::invalid("requestsNamespace", why));
        };

        let declared = &namespace.requests;
        if let Some(list) = declared.rules.contradicted_by(&own.rules) {
            return Err(Rejection::RulesContradicted {
                namespace: namespace.id.clone(),
                flag: list.flag().to_owned(),
                own: own.rules.list(list).to_vec(),
                declared: declared.rules.list(list).to_vec(),
            });
        }

        let mut others = view.mesh.live_peers_with_other_keys(&self.id, own);
        if let Some((peer, rules)) = others.next() {
            return Err(Rejection::KeyRulesDifferFromPeer {
                namespace: namespace.id.clone(),
                own: own.rules.keys.clone(),
                peer: peer.id.clone(),
                keys: rules.keys.clone(),
                peers: 1 + others.count() as u64,
            });
        }

        // A process that joins again may repeat the rules of its first join, although it has taken appended ones since.
        // Its record identifies it, and after the record is forgotten, its last heartbeat does.
        let record = view.mesh.peer(&self.id);
        let has_outdated_record =
            record.is_some_and(|peer| self.as_same_process(peer).is_some() && view.mesh.has_outdated_keys(peer));
        let missed_replacement = last_heartbeat.is_some_and(|revision| revision < declared.keys_replaced);
        if has_outdated_record || (missed_replacement && !own.rules.keys.is_empty()) {
            let namespace = namespace.id.clone();
            return Err(Rejection::KeyRulesOutdated { namespace });
        }
        Ok(())
    }

    fn check_name_free(&self, view: &View<'_>, holder: &Peer) -> Result<(), Rejection> {
        let is_free = match holder.health {
            Health::Dead => true,
            // The lease of a suspect peer is not renewed, so the leader's finding holds for as long as this suspicion does.
            Health::Suspect => self.expired_since_ms == Some(holder.health_since_ms),
            Health::Unknown | Health::Alive => false,
        };
        view.check(
            check::NAME_FREE,
            holder.health.as_str(),
            "left or expired",
            is_free,
            || Rejection::NameInUse { peer: self.id.clone() },
        )
    }

    /// Rejects a process that cannot serve ranges, if it would never get a shard.
    fn check_supported(&self, view: &View<'_>, accepts_ranges: bool) -> Result<(), Rejection> {
        let is_fixed = |one: &Namespace| one.elastic.is_none() && one.phase != NamespacePhase::Deleting;
        let is_supported = accepts_ranges || view.mesh.has_namespace_of(&self.service, is_fixed);
        view.check(check::CLIENT_SUPPORTED, is_supported, true, is_supported, || {
            Rejection::ClientTooOld {
                service: self.service.clone(),
            }
        })
    }

    /// Rejects a takeover by a process that cannot serve ranges, until the name's elastic shards have moved.
    fn check_inherits_no_ranges(&self, view: &View<'_>) -> Result<(), Rejection> {
        let is_inherited = |one: &Namespace| one.elastic.is_some() && view.mesh.is_involved_in(&self.id, &one.id);
        if !view.mesh.has_namespace_of(&self.service, is_inherited)
            || statemachine_rules::is_planted("old-peer-takes-range")
        {
            return Ok(());
        }
        let peer = self.id.clone();
        view.check_result(check::NAME_FREE, Err(Rejection::NameHoldsRanges { peer }))
    }

    /// Checks the limits for a new name. At a limit, forgets the service's longest-dead peer early.
    ///
    /// A replacement often starts before its predecessor has left or is declared dead, so `join.surge` widens the limits.
    fn make_room(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let (mesh, settings) = (view.mesh, view.mesh.settings());
        let (joined, limit) = (mesh.joined_count(self.service.as_str()), settings.join_peers_max);
        let is_full = joined >= limit || mesh.peer_count() >= settings.peers_max;
        if is_full && let Some(dead) = mesh.removable_peers(&self.service, u64::MAX).next() {
            return Ok(forget(dead));
        }
        let with_surge = |limit: u64| match mesh.feature_level() {
            ..4 => limit,
            4.. => limit + limit * settings.join_surge_percent / 100,
        };
        let limit = with_surge(limit);
        view.check(check::JOINED_BELOW_LIMIT, joined, limit, joined < limit, || {
            Rejection::JoinLimit {
                service: self.service.clone(),
                measured: joined,
                limit,
            }
        })?;
        check_quota(
            view,
            check::PEERS_BELOW_LIMIT,
            "peers",
            mesh.peer_count(),
            with_surge(settings.peers_max),
        )?;
        Ok(Effects::unchanged())
    }

    /// Gives the name to the new process. The peer's status stays, and its shards get new tokens.
    fn assign_name(&self, view: &View<'_>, mut peer: Peer, options: JoinOptions<'_>) -> Effects {
        let recovery = Recovery {
            lease_ms: options.lease_ms,
            early_deaths: early_deaths(view, &peer),
            ..Recovery::default()
        };
        (peer.health, peer.health_since_ms) = (Health::Unknown, view.stamp.mesh_time_ms);
        let joined = JoinedProcess {
            service: self.service.clone(),
            secret_hash: Some(self.secret_hash),
            subject: view.origin.actor.clone(),
            credential_issued_s: self.credential_issued_s,
            revision: view.position.revision,
            at: view.stamp,
            fenced_through: None,
            recovery,
            accepts_ranges: options.accepts_ranges,
            requests: options.requests.cloned().map(Arc::new),
        };
        fence_batch(view, peer, joined).event(Event::PeerJoined(self.id.clone()))
    }
}

/// Counts the early deaths in a row under a name, including that of its present holder.
fn early_deaths(view: &View<'_>, holder: &Peer) -> u32 {
    let died_early = |joined: &&JoinedProcess| {
        (joined.recovery.has_crashed || !joined.has_left()) && joined.is_on_probation(holder.health_since_ms)
    };
    let joined = holder.joined.as_deref().filter(|_| view.mesh.feature_level() >= 4);
    joined
        .filter(died_early)
        .map_or(0, |joined| joined.recovery.early_deaths.saturating_add(1))
}
