//! `audit.checkpoint`: the leader signs the audit chain.

use crate::{
    CheckpointAudit, Effects, Event, Handler, Record, Rejection, View, audit,
    record::{Certificate, Checkpoint, Kind, Meta},
};

/// Maximum size of the certificate and of the signature, in bytes.
const SIGNED_BYTES_MAX: usize = 4096;

/// Maximum size of the certificate with its intermediates, in bytes.
const CHAIN_BYTES_MAX: usize = 32_768;

impl CheckpointAudit {
    /// The first feature level at which the certificate is followed by its intermediates.
    const CHAIN_LEVEL: u32 = 4;
}

impl Handler for CheckpointAudit {
    fn action(&self) -> &'static str {
        "audit.checkpoint"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Checkpoint, Checkpoint::row_id_of(self.revision)))
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let certificate_max = match view.mesh.feature_level() {
            Self::CHAIN_LEVEL.. => CHAIN_BYTES_MAX,
            _ => SIGNED_BYTES_MAX,
        };
        for (field, bytes, max) in [
            ("certificate", &self.certificate, certificate_max),
            ("signature", &self.signature, SIGNED_BYTES_MAX),
        ] {
            if bytes.len() > max {
                return Err(Rejection::invalid(field, format!("at most {max} bytes")));
            }
        }
        if view.mesh.chain_at(self.revision) != Some(self.hash) {
            return Err(Rejection::CheckpointStale {
                revision: self.revision,
            });
        }
        let certificate = audit::fingerprint(&self.certificate);
        let checkpoint = Checkpoint {
            revision: self.revision,
            hash: self.hash,
            node: self.node,
            certificate,
            signature: self.signature.clone(),
            meta: Meta::default(),
        };
        let mut effects = Effects::default();
        if view.mesh.certificate(certificate).is_none() {
            let record = Certificate {
                id: certificate,
                der: self.certificate.clone(),
                meta: Meta::default(),
            };
            effects = effects.put(Record::Certificate(record.into()));
        }
        Ok(effects
            .put(Record::Checkpoint(checkpoint.into()))
            .event(Event::AuditCheckpointed {
                revision: self.revision,
                hash: self.hash,
                node: self.node,
            }))
    }
}
