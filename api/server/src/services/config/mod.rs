//! `ConfigService`

mod lease_change;
pub(super) mod settings;
mod tickets;

use std::{collections::BTreeSet, sync::Arc};

use proto::v1::{self, config_service_server::ConfigService};
use raft::View;
use statemachine::{
    ConfigChange, Record, RecordedUnit, Rejection, Revision, RollbackConfig, SetConfig, SetConfigWithWitness,
    record::{Config, Definition, EXTRA_WEIGHT, Kind, Overrides, Settings},
};
use tonic::{Request, Response, Status};

use self::{
    settings::{NO_ADDRESS, check_scorer, definition_or_weight, is_null, parse_address, parse_value},
    tickets::TicketChange,
};
use super::{Api, ServiceRequest, history_loss::RetainedHistory};
use crate::{
    Error,
    call::Call,
    error::REPLAYED,
    read::{cursor::Filter, history::ReadCancellation, paging::Page},
    wire::convert,
};

#[tonic::async_trait]
impl ConfigService for Api {
    async fn get_config(&self, request: Request<v1::GetConfigRequest>) -> Result<Response<v1::Config>, Status> {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::GetConfigRequest>| {
            let view = self.view(&rpc).await?;
            let mesh = &view.state().mesh;
            let config = mesh.config().ok_or_else(|| Error::not_found("config", Config::ID))?;
            Ok(self.respond_record(mesh.position().revision, config.meta.etag(), convert::config(config)))
        })
        .await
    }

    async fn patch_config(&self, request: Request<v1::PatchConfigRequest>) -> Result<Response<v1::Config>, Status> {
        let call = Call::of(&request)?;
        let names = request.get_ref().settings.keys();
        let needed = names.filter_map(|name| Some(definition_or_weight(name)?.level)).max();
        let current = self.feature_level(&call, needed.unwrap_or_default()).await;
        let before = self.core.handle.view();
        let settings = before.state().mesh.settings().clone();
        let scorers = self.core.rebalancer.scorer_names();
        let command = move |mut message: v1::PatchConfigRequest| {
            let current = current?;
            let mut command = SetConfig {
                set: Overrides::new(),
                reset: Vec::new(),
            };
            let witness = message
                .settings
                .remove(Config::WITNESS)
                .map(parse_address)
                .transpose()?;
            let tickets = TicketChange::take(&mut message.settings)?;
            for (name, value) in message.settings {
                if settings.unknown.contains_key(&name) && is_null(&value) {
                    command.reset.push(name);
                    continue;
                }
                // Apply would report an unknown setting, which would confuse an operator who sees it in the list.
                if let Some(needed) = definition_or_weight(&name)
                    .map(|found| found.level)
                    .filter(|needed| *needed > current)
                {
                    return Err(Rejection::FeatureLevelTooLow { needed, current }.into());
                }
                let value = parse_value(&name, value)?;
                // A weight can be removed after its scorer is gone.
                if value.is_some_and(|weight| weight > 0) {
                    check_scorer(&name, &scorers)?;
                }
                match value {
                    Some(value) => drop(command.set.insert(name, value)),
                    None => command.reset.push(name),
                }
            }
            if let Some(witness) = witness {
                let settings = command;
                let others = ConfigChange::SetWithWitness(SetConfigWithWitness { settings, witness });
                return Ok(tickets.together_with(others));
            }
            if command.set.is_empty() && command.reset.is_empty() && tickets.is_empty() {
                return Err(Error::invalid("settings", "name at least one setting"));
            }
            Ok(tickets.together_with(ConfigChange::Set(command)))
        };
        let response = self.core.mutate(request, command).await?;
        Ok(self.with_consequences(&call, before, response).await)
    }

    async fn list_config_versions(
        &self,
        request: Request<v1::ListConfigVersionsRequest>,
    ) -> Result<Response<v1::ListConfigVersionsResponse>, Status> {
        self.serve_rpc(request, |rpc| self.list_config_versions_page(rpc)).await
    }

    async fn rollback_config(
        &self,
        request: Request<v1::RollbackConfigRequest>,
    ) -> Result<Response<v1::Config>, Status> {
        let call = Call::of(&request)?;
        let before = self.core.handle.view();
        let to = Revision(request.get_ref().to_revision);
        let earlier = self.config_at(&call, to).await;
        let earlier = earlier.map_err(|error| error.into_status(&call.request_id))?;
        let command = |_| {
            let Config { overrides, tickets, .. } = Arc::unwrap_or_clone(earlier);
            let scorers = self.core.rebalancer.scorer_names();
            let current = &before.state().mesh.settings().extra_weights;
            for name in overrides.keys().filter(|name| !current.contains_key(*name)) {
                check_scorer(name, &scorers)?;
            }
            let view = self.core.handle.view();
            let tickets = TicketChange::restoring(tickets, view.state().mesh.config().map(|config| &config.tickets));
            Ok(tickets.together_with(ConfigChange::Rollback(RollbackConfig { to, overrides })))
        };
        let response = self.core.mutate(request, command).await?;
        Ok(self.with_consequences(&call, before, response).await)
    }
}

impl Api {
    /// Adds the deleted history and the effect of a new lease to the response. A replayed request changes nothing more.
    async fn with_consequences(
        &self,
        call: &Call,
        before: View,
        mut response: Response<v1::Config>,
    ) -> Response<v1::Config> {
        if response.metadata().contains_key(REPLAYED) {
            return response;
        }
        let items = response.get_ref().items.iter();
        let after = Settings::from_overrides(&items.map(|item| (item.name.clone(), item.value)).collect());
        response.get_mut().lease_change = lease_change::describe(&before.state().mesh, &after);
        response.get_mut().history_loss = self
            .history_loss(call, before, RetainedHistory::BySettings(after.into()))
            .await;
        response
    }

    /// Returns the settings at a revision.
    async fn config_at(&self, call: &Call, to: Revision) -> Result<Arc<Config>, Error> {
        let view = self.core.read_active(call.deadline).await?;
        let newest = view.position().revision;
        if to.0 == 0 || to > newest {
            let why = format!("name a revision from 1 to {newest}; `mesh config history` lists them");
            return Err(Error::invalid("toRevision", why));
        }
        let read = move |_: &ReadCancellation| Ok(view.record_at(Kind::Config, Config::ID, to)?);
        match self.core.history.read(&call.request_id, call.deadline, read).await? {
            Some(Record::Config(config)) => Ok(config),
            _ => Err(Error::not_found("config", Config::ID)),
        }
    }

    async fn list_config_versions_page(
        &self,
        rpc: ServiceRequest<v1::ListConfigVersionsRequest>,
    ) -> Result<Response<v1::ListConfigVersionsResponse>, Error> {
        let v1::ListConfigVersionsRequest { limit, cursor } = &rpc.message;
        let filter = Filter::new("ListConfigVersions", &[]);
        let view = self.view(&rpc).await?;
        let page = Page::begin(&self.core.pager, view, *limit, cursor, filter)?;
        let below = match page.after.as_deref() {
            None => page.revision().next(),
            Some(text) => Revision(
                text.parse()
                    .map_err(|_| Error::invalid("cursor", "not a cursor of this list"))?,
            ),
        };
        let (view, max) = (page.view.clone(), page.limit.saturating_add(1));
        let read = move |cancellation: &ReadCancellation| read_versions(&view, below, max, cancellation);
        let call = &rpc.call;
        let found: Vec<v1::ConfigVersion> = self.core.history.read(&call.request_id, call.deadline, read).await?;
        let (items, next_cursor) = page.fill(&self.core.pager, None, found.into_iter(), |last| {
            last.revision.to_string()
        });
        let mesh = &page.view.state().mesh;
        let response = v1::ListConfigVersionsResponse {
            items,
            next_cursor,
            revision: page.revision().0,
            epoch: mesh.epoch().0,
            version_vector: convert::version_vector(mesh),
        };
        Ok(self.respond_page(&page, response))
    }
}

/// Returns up to `max` settings versions below a revision, newest first.
///
/// A cancelled read fails, because a client would take a short page for the end of the list.
fn read_versions(
    view: &View,
    below: Revision,
    max: usize,
    cancellation: &ReadCancellation,
) -> Result<Vec<v1::ConfigVersion>, Error> {
    let mut versions = Vec::new();
    for revision in view.changes_before(Kind::Config, Config::ID, below, max)? {
        if cancellation.is_cancelled() {
            return Err(crate::read::history::deadline_error());
        }
        versions.extend(view.unit(revision)?.as_deref().and_then(version));
    }
    Ok(versions)
}

/// Returns the settings version that a revision created.
fn version(recorded: &RecordedUnit) -> Option<v1::ConfigVersion> {
    let unit = &recorded.unit;
    let change = unit
        .changes()
        .iter()
        .find(|change| change.key().is_some_and(|(kind, _)| kind == Kind::Config))?;
    let config_in = |record: &Option<Record>| match record {
        Some(Record::Config(config)) => Some(config.clone()),
        _ => None,
    };
    let after = config_in(&change.after)?;
    let before = config_in(&change.before)
        .map(|before| before.settings())
        .unwrap_or_default();
    let settings = after.settings();
    let changes = statemachine::record::DEFINITIONS.iter().filter_map(|definition| {
        let (before, after) = (before.get(definition.name)?, settings.get(definition.name)?);
        setting_change(definition.name, definition, before, after)
    });
    let weighted: BTreeSet<&String> = before
        .extra_weights
        .keys()
        .chain(settings.extra_weights.keys())
        .collect();
    let weights = weighted.into_iter().filter_map(|name| {
        let weight = |settings: &Settings| settings.extra_weights.get(name).copied().unwrap_or_default();
        setting_change(name, &EXTRA_WEIGHT, weight(&before), weight(&settings))
    });
    let (old, new) = (&before.unknown, &settings.unknown);
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let unknown = names.into_iter().filter(|name| old.get(*name) != new.get(*name));
    let unknown = unknown.map(|name| v1::config_version::Change {
        name: name.clone(),
        before: old.get(name).copied().unwrap_or_default(),
        after: new.get(name).copied().unwrap_or_default(),
        before_text: old.get(name).map(u64::to_string).unwrap_or_default(),
        after_text: new.get(name).map(u64::to_string).unwrap_or_default(),
        unit: api_records::UNKNOWN_UNIT.to_owned(),
        ..v1::config_version::Change::default()
    });
    let old_witness = config_in(&change.before).and_then(|before| before.witness.clone());
    let witness = (old_witness != after.witness).then(|| v1::config_version::Change {
        name: Config::WITNESS.to_owned(),
        before_text: old_witness.as_deref().unwrap_or(NO_ADDRESS).to_owned(),
        after_text: after.witness.as_deref().unwrap_or(NO_ADDRESS).to_owned(),
        unit: api_records::ADDRESS_UNIT.to_owned(),
        ..v1::config_version::Change::default()
    });
    let old_tickets = config_in(&change.before).map(|before| before.tickets.clone());
    let tickets = tickets::changes(&old_tickets.unwrap_or_default(), &after.tickets);
    Some(v1::ConfigVersion {
        revision: unit.position.revision.0,
        version: after.meta.version,
        changed_at: Some(convert::time(after.meta.changed_wall_ms)),
        actor: unit.origin.actor.clone(),
        reason: unit.origin.reason.clone(),
        ticket: unit.origin.ticket.clone(),
        changes: changes
            .chain(tickets)
            .chain(witness)
            .chain(weights)
            .chain(unknown)
            .collect(),
        rollback_of: after.rollback_of.map_or(0, |revision| revision.0),
    })
}

/// Describes the change of one setting. Returns `None` if its value is unchanged.
fn setting_change(name: &str, definition: &Definition, before: u64, after: u64) -> Option<v1::config_version::Change> {
    (before != after).then(|| v1::config_version::Change {
        name: name.to_owned(),
        before,
        after,
        before_choice: convert::choice(definition, before),
        after_choice: convert::choice(definition, after),
        unit: definition.unit.as_str().to_owned(),
        before_text: convert::setting_text(definition, before),
        after_text: convert::setting_text(definition, after),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use statemachine::{Conditions, InitMesh, NodeId, Origin, TimelineId};
    use tokio::time::Instant;

    use super::*;

    #[tokio::test]
    async fn read_of_versions_fails_at_its_deadline_instead_of_ending_early() {
        let (handle, _disks) = raft::testing::single().await.unwrap();
        let identity = raft::testing::identity(1);
        let init = InitMesh {
            mesh: identity.mesh,
            cluster: identity.cluster,
            timeline: TimelineId(7),
            settings: Overrides::new(),
            feature_level: statemachine::FEATURE_LEVEL,
        };
        let request = statemachine::Request {
            origin: Origin::system("test", NodeId(1), 0),
            conditions: Conditions::default(),
            command: init.into(),
        };
        let patience = Duration::from_secs(60);
        handle.propose(request, Instant::now() + patience).await.unwrap();
        let view = handle
            .read(raft::Consistency::Linearizable, Instant::now() + patience)
            .await
            .unwrap();

        let below = view.position().revision.next();
        let read = |remaining| read_versions(&view, below, 10, &ReadCancellation::after(remaining));
        assert_eq!(read(patience).unwrap().len(), 1);
        assert_eq!(
            read(Duration::ZERO).unwrap_err().code(),
            proto::codes::Code::DeadlineExceeded
        );
    }
}
