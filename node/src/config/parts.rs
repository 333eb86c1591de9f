//! Converts the configuration into the settings of each component.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::Config;
use super::sections::{Api, Auth, AuthProvider, Limits, Member};

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Converts a count to `usize`. The upper bound of every count fits.
fn to_usize(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

fn to_u32(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

impl Config {
    /// Returns this node's entry in `mesh.members`, overridden by its `advertise` settings.
    ///
    /// # Errors
    /// Neither `mesh.members` nor `advertise` gives an address for this node.
    pub fn own_addresses(&self) -> Result<Member, String> {
        let listed = self.mesh.members.0.iter().find(|member| member.id == self.node.id);
        let address = |advertised: &Option<String>, listed: Option<&String>, section: &str| {
            advertised.as_ref().or(listed).cloned().ok_or_else(|| {
                format!(
                    "cannot determine the address of node {0}: it is not among `mesh.members`, and `{section}.advertise` \
                     is not set",
                    self.node.id
                )
            })
        };
        Ok(Member {
            id: self.node.id,
            raft: address(&self.raft.advertise, listed.map(|member| &member.raft), "raft")?,
            api: address(&self.api.advertise, listed.map(|member| &member.api), "api")?,
        })
    }

    /// Returns the Raft settings.
    pub fn consensus(&self, threads: raft::Threads) -> raft::Config {
        let (raft, storage, defaults) = (&self.raft, &self.storage, raft::Config::default());
        raft::Config {
            heartbeat_interval: ms(raft.heartbeat_interval_ms),
            election_timeout_min: ms(raft.election_timeout_min_ms),
            election_timeout_max: ms(raft.election_timeout_max_ms),
            reads: if raft.lease_reads {
                raft::ReadMode::Lease
            } else {
                raft::ReadMode::ReadIndex
            },
            reads_waiting: to_usize(raft.reads_waiting_max),
            snapshot_after_entries: raft.snapshot_entries,
            keep_entries: raft.log_entries_kept,
            passive_keep_bytes: defaults.passive_keep_bytes,
            purge_batch: raft.log_purge_entries_min,
            rebuild_log_bytes: raft.rebuild_log_bytes_max,
            append_entries: raft.append_entries_max,
            log: raft::log::Limits {
                tail_bytes: to_usize(storage.log_tail_bytes),
                ..defaults.log
            },
            state: raft::state::Limits {
                flush_bytes: to_usize(storage.state_flush_bytes),
                flush_interval: ms(storage.state_flush_interval_ms),
                chunk_bytes: to_usize(raft.snapshot_chunk_bytes),
                ..defaults.state
            },
            net: raft::net::Limits {
                frame_bytes: to_usize(raft.frame_bytes_max),
                connections: to_usize(raft.connections_max),
                connect_timeout: ms(raft.connect_timeout_ms),
                request_timeout: ms(raft.request_timeout_ms),
                snapshot_bytes_per_s: raft.snapshot_bytes_per_s,
                chunk_timeout: ms(raft.snapshot_chunk_timeout_ms),
                install_timeout: ms(raft.snapshot_install_timeout_ms),
                write_timeout: ms(raft.write_timeout_ms),
                idle_timeout: ms(raft.idle_timeout_ms),
                ..defaults.net
            },
            proposals: raft::propose::Limits {
                in_flight: to_usize(raft.proposals_in_flight_max),
                in_flight_bytes: to_usize(raft.proposals_in_flight_bytes_max),
                entry_bytes: to_usize(raft.entry_bytes_max),
            },
            scrub: raft::state::scrub::Settings {
                interval: ms(storage.scrub_interval_ms),
                bytes_per_s: storage.scrub_bytes_per_s,
            },
            threads,
        }
    }

    /// Returns the API server's settings.
    pub fn api_server(&self) -> api_server::Config {
        let Limits {
            connections_max,
            connections_per_address_anonymous_max,
            streams_per_connection_max,
            quic_handshakes_unproved_max: _,
            requests_in_flight_max,
            requests_in_flight_anonymous_max,
            principal_share_percent,
            reserve_percent,
            auth_retries_per_second_max,
            requests_per_second_max,
            requests_burst_max,
            long_polls_max,
            body_bytes_max,
            header_bytes_max,
            headers_max,
            token_bytes_max,
            drain_bytes_max,
            page_items_default,
            page_items_max,
            pinned_lists_max,
            kept_pages_bytes_max,
            backups_max,
            watches_max,
            watch_snapshots_max,
            watch_backlog_bytes_max,
            watch_lag_revisions_max,
        } = self.limits;
        let Api {
            listen: _,
            http3: _,
            advertise: _,
            request_timeout_default_ms,
            request_timeout_max_ms,
            long_poll_default_ms,
            long_poll_max_ms,
            idle_timeout_ms,
            idle_timeout_anonymous_ms,
            write_timeout_ms,
            ping_interval_ms,
            ping_timeout_ms,
            drain_timeout_ms,
            forward_connect_timeout_ms,
            pinned_list_ms,
            watch_stall_timeout_ms,
        } = self.api;
        api_server::Config {
            // Set once the listener is bound.
            http3_port: None,
            session_max_s: self.auth.session_max_s,
            limits: api_server::Limits {
                body_bytes_max: to_usize(body_bytes_max),
                header_bytes_max: to_u32(header_bytes_max),
                headers_max: to_usize(headers_max),
                token_bytes_max: to_usize(token_bytes_max),
                drain_bytes_max: to_usize(drain_bytes_max),
                connections_max: to_usize(connections_max),
                connections_per_address_anonymous_max: to_usize(connections_per_address_anonymous_max),
                streams_per_connection_max: to_u32(streams_per_connection_max),
                requests_in_flight_max: to_usize(requests_in_flight_max),
                requests_in_flight_anonymous_max: to_usize(requests_in_flight_anonymous_max),
                principal_share_percent: to_u32(principal_share_percent),
                reserve_percent: to_u32(reserve_percent),
                auth_retries_per_second_max: to_u32(auth_retries_per_second_max),
                requests_per_second_max,
                requests_burst_max: to_u32(requests_burst_max),
                long_polls_max: to_usize(long_polls_max),
                page_items_default: to_u32(page_items_default),
                page_items_max: to_u32(page_items_max),
                pinned_lists_max: to_usize(pinned_lists_max),
                kept_pages_bytes_max: to_usize(kept_pages_bytes_max),
                backups_max: to_usize(backups_max),
                watches_max: to_usize(watches_max),
                watch_snapshots_max: to_usize(watch_snapshots_max),
                watch_backlog_bytes_max: to_usize(watch_backlog_bytes_max),
                watch_lag_revisions_max,
            },
            deadlines: api_server::Deadlines {
                request_default_ms: request_timeout_default_ms,
                request_max_ms: request_timeout_max_ms,
                long_poll_max_ms,
                long_poll_default_ms,
                idle_ms: idle_timeout_ms,
                idle_anonymous_ms: idle_timeout_anonymous_ms,
                write_ms: write_timeout_ms,
                ping_interval_ms,
                ping_timeout_ms,
                drain_ms: drain_timeout_ms,
                forward_connect_ms: forward_connect_timeout_ms,
                // The rest of the time is for handing over leadership and flushing.
                shutdown_ms: self.node.shutdown_timeout_ms / 2,
                pinned_list_ms,
                watch_stall_ms: watch_stall_timeout_ms,
            },
        }
    }

    /// Reads the key files and returns the authentication settings.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn authentication(&self) -> Result<api_server::AuthConfig, String> {
        let Auth {
            issuer,
            clock_skew_s,
            session_max_s: _,
            jwks_file,
            key_files,
            binding,
            provider,
        } = &self.auth;
        let read = |file: &Path| {
            let name = file.display().to_string();
            std::fs::read(file)
                .map(|bytes| (name.clone(), bytes))
                .map_err(|error| format!("{name}: {error}"))
        };
        let pem_keys = key_files
            .0
            .iter()
            .map(|file| read(file))
            .collect::<Result<Vec<_>, _>>()?;
        let jwks = jwks_file.as_deref().map(read).transpose()?;
        let jwt = (!pem_keys.is_empty() || jwks.is_some()).then(|| api_server::JwtConfig {
            issuer: issuer.clone(),
            pem_keys,
            jwks,
            leeway_s: *clock_skew_s,
        });
        let bindings = binding.0.iter().map(|binding| api_server::Binding {
            matches: binding.spiffe.clone(),
            subject: binding.subject.clone(),
            scopes: binding.scopes.0.clone(),
        });
        let providers = provider.0.iter().map(|provider| self.provider(provider));
        Ok(api_server::AuthConfig {
            jwt,
            providers: providers.collect::<Result<_, _>>()?,
            bindings: bindings.collect(),
            loopback_admin: false,
            token_bytes_max: to_usize(self.limits.token_bytes_max),
        })
    }

    /// Reads a provider's files and returns its settings.
    fn provider(&self, provider: &AuthProvider) -> Result<api_server::ProviderConfig, String> {
        let read = |file: &PathBuf| std::fs::read(file).map_err(|error| format!("{}: {error}", file.display()));
        let read_secret = |file: &PathBuf| {
            let bytes = read(file)?;
            let text = api_input::text::decode(&bytes).map_err(|error| format!("{}: {error}", file.display()))?;
            Ok::<_, String>(text.trim().into())
        };
        let grants = provider.grant.0.iter().map(|grant| api_server::ProviderGrant {
            subject: grant.subject.clone(),
            claim: grant.claim.clone(),
            value: grant.value.clone(),
            scopes: grant.scopes.0.clone(),
            service: grant.service.clone(),
        });
        Ok(api_server::ProviderConfig {
            kubernetes: provider.kubernetes,
            issuer: provider.issuer.clone(),
            client_id: provider.client_id.clone(),
            cli_client_id: provider.cli_client_id.clone(),
            allowed_clients: provider.allowed_clients.0.clone(),
            client_secret: provider.client_secret_file.as_ref().map(read_secret).transpose()?,
            authorities: provider.ca_file.as_ref().map(read).transpose()?,
            jwks: provider.jwks_file.as_ref().map(read).transpose()?,
            subject_claim: provider.subject_claim.clone(),
            subject_prefix: provider.subject_prefix.clone(),
            login_scopes: provider.login_scopes.0.clone(),
            grants: grants.collect(),
            leeway_s: self.auth.clock_skew_s,
            keys_dir: self.node.data_dir.join("issuer-keys"),
        })
    }

    /// Returns the directory of the audit files and their maximum number.
    pub fn audit_files(&self) -> (PathBuf, usize) {
        let directory = self.audit.directory.clone();
        let directory = directory.unwrap_or_else(|| self.node.data_dir.join("audit"));
        (directory, to_usize(self.audit.files_max))
    }

    /// Returns the schedule for signing audit checkpoints.
    pub fn audit_checkpoints(&self) -> controllers::CheckpointSchedule {
        controllers::CheckpointSchedule {
            every_records: self.retention.audit_checkpoint_records,
            every: ms(self.retention.audit_checkpoint_interval_ms),
        }
    }

    /// Returns the RocksDB options.
    #[cfg(feature = "rocksdb")]
    pub fn stores(&self) -> raft_rocksdb::Options {
        raft_rocksdb::Options {
            memtable_bytes: to_usize(self.storage.memtable_bytes),
            wal_bytes_max: self.storage.wal_bytes_max,
            cache_bytes: to_usize(self.storage.cache_bytes),
            open_files_max: i32::try_from(self.storage.open_files_max).unwrap_or(i32::MAX),
        }
    }
}
