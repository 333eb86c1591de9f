//! `BackupService`: the whole mesh as a stream.

use std::{pin::Pin, sync::Arc, time::Duration};

use futures::Stream;
use proto::{
    codes::Code,
    v1::{self, backup_service_server::BackupService},
};
use raft::Consistency;
use statemachine::{Conditions, RecordBackup, Role};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::{Api, ServiceRequest};
use crate::{Error, call::Call, core::Core, telemetry::metrics::BackupLabels, wire::headers};

/// Timeout for auditing a backup that may be taken without a quorum.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for reading the next chunk from disk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

type Chunks = Pin<Box<dyn Stream<Item = Result<v1::BackupChunk, Status>> + Send>>;

#[tonic::async_trait]
impl BackupService for Api {
    type SaveBackupStream = Chunks;

    async fn save_backup(&self, request: Request<v1::SaveBackupRequest>) -> Result<Response<Chunks>, Status> {
        self.serve_rpc(request, |rpc| self.begin_backup(rpc)).await
    }
}

/// A backup that is being sent to a client.
struct BackupTransfer {
    backup: raft::Backup,
    call: Arc<Call>,
    core: Arc<Core>,
    bytes: u64,
    /// The outcome for logs and metrics. It is `left` (client disconnected) until the transfer completes or fails.
    end: &'static str,
    _permit: OwnedSemaphorePermit,
}

impl Api {
    async fn begin_backup(&self, rpc: ServiceRequest<v1::SaveBackupRequest>) -> Result<Response<Chunks>, Error> {
        headers::reject_dry_run(&rpc.headers)?;
        let limit = self.core.config.limits.backups_max;
        let permit = self.core.backups.clone().try_acquire_owned().map_err(|_| {
            Error::new(Code::ResourceExhausted, "this node is busy with other backups")
                .with(|problem| {
                    problem.limit = format!("{limit} at once");
                    problem.retry_after_ms = 1_000;
                })
                .hint("ask another node, or wait for one to end")
        })?;
        self.audit_backup(&rpc).await?;
        let call = &rpc.call;
        let backup = tokio::time::timeout_at(call.deadline, self.core.handle.backup())
            .await
            .map_err(|_| Error::new(Code::DeadlineExceeded, "cannot start the backup before the deadline"))??;
        let revision = backup.header().position.revision;
        let transfer = BackupTransfer {
            backup,
            call: Arc::clone(call),
            core: Arc::clone(&self.core),
            bytes: 0,
            end: "left",
            _permit: permit,
        };
        let chunks: Chunks = Box::pin(futures::stream::unfold(Some(transfer), |transfer| async {
            let mut transfer = transfer?;
            match transfer.next().await {
                Ok(Some(data)) => Some((Ok(v1::BackupChunk { data }), Some(transfer))),
                Ok(None) => None,
                Err(error) => Some((Err(error.into_status(&transfer.call.request_id)), None)),
            }
        }));
        Ok(self.respond_at(revision, chunks))
    }

    /// Records the backup and its caller in the audit trail. Once this node has applied that record, it has applied
    /// every write acknowledged before the request.
    ///
    /// A local backup must work without a quorum. In that case only the node's log records it.
    async fn audit_backup(&self, rpc: &ServiceRequest<v1::SaveBackupRequest>) -> Result<(), Error> {
        let (call, handle) = (&rpc.call, &self.core.handle);
        let v1::SaveBackupRequest { reason, ticket } = &rpc.message;
        let reason = &headers::audit_text(&rpc.headers, headers::REASON, "reason", reason)?;
        let ticket = &headers::audit_text(&rpc.headers, headers::TICKET, "ticket", ticket)?;
        if handle.view().state().role() == Role::Empty {
            self.core.check_not_standby()?;
        }
        let request = statemachine::Request {
            origin: self.core.origin(call, reason, ticket),
            conditions: Conditions::default(),
            command: RecordBackup {
                mesh: self.core.mesh().clone(),
                node: handle.node(),
            }
            .into(),
        };
        let local = headers::consistency(&rpc.headers)? == Consistency::Local;
        let deadline = if local {
            // A dead leader may never respond, and time must remain for the backup.
            call.deadline.min(Instant::now() + AUDIT_TIMEOUT)
        } else {
            call.deadline
        };
        match self.record_node_action(call, request, deadline).await {
            Err(error) if local && error.is_retryable() => {
                tracing::warn!(request_id = %call.request_id, actor = %call.principal.subject, %error, "backup taken \
                    without an audit record");
                Ok(())
            }
            recorded => Ok(recorded??),
        }
    }
}

impl BackupTransfer {
    async fn next(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let chunk = tokio::time::timeout(CHUNK_TIMEOUT, self.backup.next()).await;
        let chunk = chunk
            .map_err(|_| Error::new(Code::Unavailable, "this node's disk does not respond").hint("ask another node"))
            .and_then(|chunk| Ok(chunk?));
        let chunk = self.core.check_not_revoked(&self.call.principal).and(chunk);
        match &chunk {
            Ok(Some(data)) => {
                self.bytes += data.len() as u64;
                self.core.metrics.backup_bytes.inc_by(data.len() as u64);
            }
            Ok(None) => self.end = "whole",
            Err(_) => self.end = "failed",
        }
        Ok(chunk?.map(Into::into))
    }
}

impl Drop for BackupTransfer {
    fn drop(&mut self) {
        self.core
            .metrics
            .backups
            .get_or_create(&BackupLabels { end: self.end })
            .inc();
        let revision = self.backup.header().position.revision;
        tracing::info!(
            request_id = %self.call.request_id, actor = %self.call.principal.subject, %revision, bytes = self.bytes,
            end = self.end, "a backup has ended"
        );
    }
}
