//! `ReplicationService`

use proto::{
    codes::Code,
    v1::{self, replication_service_server::ReplicationService},
};
use statemachine::{ClusterId, Event, ImportTail, ImportVerdict, Unit, cluster::NoteKind};
use tonic::{Request, Response, Status};

use crate::{
    Error,
    call::Call,
    error::endpoint,
    mutate::MutationContext,
    read::{cursor::Filter, paging::Page},
    services::{Api, ServiceRequest},
    wire::convert,
};

#[tonic::async_trait]
impl ReplicationService for Api {
    async fn get_replication(
        &self,
        request: Request<v1::GetReplicationRequest>,
    ) -> Result<Response<v1::ReplicationStatus>, Status> {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::GetReplicationRequest>| {
            Ok(self.respond_at_head(self.replication_status(&rpc.call).await))
        })
        .await
    }

    async fn list_tail(&self, request: Request<v1::ListTailRequest>) -> Result<Response<v1::ListTailResponse>, Status> {
        self.serve_rpc(request, |rpc| self.tail_page(rpc)).await
    }

    async fn import_tail(
        &self,
        request: Request<v1::ImportTailRequest>,
    ) -> Result<Response<v1::ImportTailResponse>, Status> {
        self.serve_mutation(request, |context, message| self.import(context, message))
            .await
    }

    async fn reseed(&self, request: Request<v1::ReseedRequest>) -> Result<Response<v1::ReplicationStatus>, Status> {
        self.serve_mutation(request, |context, message| self.reseed_cluster(context, message.id))
            .await
    }

    async fn list_cluster_trail(
        &self,
        request: Request<v1::ListClusterTrailRequest>,
    ) -> Result<Response<v1::ListClusterTrailResponse>, Status> {
        self.serve_rpc(request, |rpc| self.cluster_trail_page(rpc)).await
    }

    async fn get_hand_over(&self, request: Request<v1::GetHandOverRequest>) -> Result<Response<v1::HandOver>, Status> {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::GetHandOverRequest>| {
            let found = self.core.replication.hand_over(rpc.call.deadline).await??;
            found.map(|hand_over| self.respond_at_head(hand_over)).ok_or_else(|| {
                let detail = format!("cluster `{}` has no hand-over to deliver", self.core.cluster);
                Error::new(Code::NotFound, detail).hint("ask the cluster that was active when the failover began")
            })
        })
        .await
    }

    async fn deliver_hand_over(
        &self,
        request: Request<v1::DeliverHandOverRequest>,
    ) -> Result<Response<v1::ReplicationStatus>, Status> {
        self.serve_mutation(request, |context, message| self.deliver(context, message.signed))
            .await
    }
}

impl Api {
    pub(super) async fn replication_status(&self, call: &Call) -> v1::ReplicationStatus {
        let mut status = self.core.replication.status(call.deadline).await;
        for cluster in &mut status.clusters {
            // JSON would omit an absent time, and scripts rely on this member.
            cluster.last_contact.get_or_insert_default();
            for address in &mut cluster.endpoints {
                *address = endpoint(address);
            }
        }
        status
    }

    fn respond_at_head<A>(&self, message: A) -> Response<A> {
        self.respond_at(self.core.handle.view().position().revision, message)
    }

    async fn tail_page(
        &self,
        rpc: ServiceRequest<v1::ListTailRequest>,
    ) -> Result<Response<v1::ListTailResponse>, Error> {
        let mut request = rpc.message;
        if !request.cluster.is_empty() {
            ClusterId::new(&request.cluster).map_err(|error| Error::invalid("cluster", error.to_string()))?;
        }
        let page = Page::begin(
            &self.core.pager,
            self.core.handle.view(),
            request.limit,
            "",
            Filter::new("ListTail", &[]),
        )?;
        request.limit = u32::try_from(page.limit).unwrap_or(u32::MAX);
        let found = self.core.replication.tail(request, rpc.call.deadline).await??;
        let mesh = &page.view.state().mesh;
        let response = v1::ListTailResponse {
            revision: page.revision().0,
            epoch: mesh.epoch().0,
            version_vector: convert::version_vector(mesh),
            ..found
        };
        Ok(self.respond_at(page.revision(), response))
    }

    async fn import(
        &self,
        context: MutationContext,
        message: v1::ImportTailRequest,
    ) -> Result<Response<v1::ImportTailResponse>, Error> {
        let decoded = decode_units(&message.units)?;
        // Units that cannot be redone in any state stay out of the log.
        let units = message.units.into_iter().zip(&decoded);
        let units = units.filter(|(_, unit)| ImportVerdict::without_state(unit).is_none());
        let command = ImportTail {
            tail: message.tail.clone(),
            units: units.map(|(bytes, _)| bytes).collect(),
            last: message.last,
        };
        let result = self.core.execute(&context, command.into()).await?;
        let verdicts = result.events().iter().find_map(|event| match event {
            Event::TailImported { verdicts, .. } => Some(verdicts),
            _ => None,
        });
        let mut verdicts = verdicts.into_iter().flatten().map(|(_, verdict)| *verdict);
        let items = decoded.into_iter().map(|unit| {
            let verdict = ImportVerdict::without_state(&unit).or_else(|| verdicts.next());
            Ok(import_item(
                unit,
                verdict.ok_or_else(|| Error::internal("an imported unit has no verdict"))?,
            ))
        });
        let response = v1::ImportTailResponse {
            tail: message.tail,
            items: items.collect::<Result<_, Error>>()?,
            finished: message.last,
        };
        Ok(self.core.respond(&context.call, result, response))
    }

    async fn deliver(
        &self,
        context: MutationContext,
        signed: Vec<u8>,
    ) -> Result<Response<v1::ReplicationStatus>, Error> {
        let (call, id) = (&context.call, &self.core.cluster);
        if context.is_dry_run() {
            return Err(Error::invalid("dryRun", "delivering a hand-over has no dry run"));
        }
        context.check_confirmation(id.as_str(), false)?;
        self.leader_status()?;
        self.check_conditions(&context, &self.core.handle.view())?;
        let delivered = self.core.replication.deliver(signed, call.deadline).await?;
        delivered.map_err(|rejection| self.refuse_on_cluster(&context, id, rejection))?;
        self.write_note(
            call,
            NoteKind::Change,
            &context.origin,
            &format!("cluster/{id}"),
            call.deadline,
        )
        .await?;
        Ok(self.respond_at_head(self.replication_status(call).await))
    }
}

fn decode_units(units: &[Vec<u8>]) -> Result<Vec<Unit>, Error> {
    if units.len() > ImportTail::UNITS_MAX {
        return Err(Error::invalid(
            "units",
            format!("at most {} units fit in one request", ImportTail::UNITS_MAX),
        ));
    }
    let decoded = units.iter().enumerate().map(|(index, bytes)| {
        Unit::decode(bytes).map_err(|_| Error::invalid("units", format!("cannot decode unit {index}: it is damaged")))
    });
    decoded.collect()
}

fn import_item(unit: Unit, verdict: ImportVerdict) -> v1::import_tail_response::Item {
    let (result, why) = match (verdict == ImportVerdict::Redone, verdict.needs_operator()) {
        (true, _) => ("redone", ""),
        (false, true) => ("by_hand", verdict.detail()),
        (false, false) => ("skipped", verdict.detail()),
    };
    v1::import_tail_response::Item {
        revision: unit.position.revision.0,
        action: unit.action,
        target: unit.target,
        result: result.to_owned(),
        why: why.to_owned(),
    }
}
