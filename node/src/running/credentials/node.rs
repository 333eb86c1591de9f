//! A node's part: it also knows its callers' credentials and the other hosts, and it has a trail for renewals.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api_input::validity;
use api_server::Authenticator;
use api_server::ports::{Credentials, CredentialsCaller, Inventory};
use bytes::Bytes;
use futures::future::BoxFuture;
use raft::Handle;
use raft::env::{Clock, Dial};
use statemachine::cluster::{Command, Note, NoteKind};
use statemachine::{Origin, Stamp};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::host::{HostCredentials, renewer_address};
use super::protocol::{CALL_TIMEOUT, Member, Report, Request};
use super::survey::Survey;
use crate::certs::identity::Identity;

/// Pause between a leader's rounds of calls to the other hosts.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a note could not be committed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of renewals that wait for a quorum. Further ones are refused.
const NOTES_MAX: usize = 64;

/// The API's port to the credentials.
pub struct NodeCredentials {
    own: Arc<HostCredentials>,
    auth: Arc<Authenticator>,
    handle: Handle,
    clock: Arc<dyn Clock>,
    survey: Survey,
    notes: mpsc::Sender<Note>,
}

impl NodeCredentials {
    /// Returns the port, and the work that must run beside it.
    pub fn start(
        own: Arc<HostCredentials>,
        auth: Arc<Authenticator>,
        handle: Handle,
        clock: Arc<dyn Clock>,
        dial: Arc<dyn Dial>,
    ) -> (Arc<Self>, impl Future<Output = ()>) {
        let (notes, pending) = mpsc::channel(NOTES_MAX);
        let credentials = Arc::new(Self {
            own,
            auth,
            handle,
            clock,
            survey: Survey::new(dial),
            notes,
        });

        let shared = credentials.clone();
        let work = async move {
            tokio::join!(shared.survey_while_leading(), shared.commit_notes(pending));
        };
        (credentials, work)
    }

    async fn survey_while_leading(&self) {
        let mut status = self.handle.watch_status();
        while status.wait_for(raft::Status::is_leader).await.is_ok() {
            while self.handle.status().is_leader() {
                let mut known = self.known_hosts();
                known.members.remove(&self.handle.node().0);
                self.survey.ask_all(&known, self.own.identity()).await;
                sleep(SURVEY_INTERVAL).await;
            }
            self.survey.forget();
        }
    }

    /// Commits each note to the cluster's trail. After an expiry, a quorum returns only once other nodes are renewed too.
    async fn commit_notes(&self, mut pending: mpsc::Receiver<Note>) {
        while let Some(note) = pending.recv().await {
            loop {
                let command = Command::Note {
                    stamp: Stamp::default(),
                    note: note.clone(),
                };
                let deadline = Instant::now() + CALL_TIMEOUT;
                if self.handle.propose_cluster_anywhere(command, deadline).await.is_ok() {
                    break;
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    fn own_inventory(&self) -> Inventory {
        let mut inventory = self.own.inventory();
        let of_callers = self.auth.credentials_in_use(self.clock.wall_ms() / 1_000);
        inventory.credentials.extend(of_callers);
        inventory
    }

    /// Returns a report without its inventory.
    fn known_hosts(&self) -> Report {
        let view = self.handle.view();
        let cluster = &view.state().cluster;
        let mesh = &view.state().mesh;

        let mut members = BTreeMap::new();
        for member in self.handle.status().members {
            let known = Member {
                address: member.api,
                key: cluster.key(member.node).cloned(),
            };
            members.insert(member.node.0, known);
        }

        let mut clusters = BTreeMap::new();
        for (id, enrolled) in mesh.topology().iter().flat_map(|topology| &topology.clusters) {
            if Some(id) != cluster.cluster() {
                let mut addresses = enrolled.api_endpoints.clone();
                if let Some(descriptor) = mesh.cluster(id) {
                    addresses.extend_from_slice(&descriptor.spec.replication_endpoints);
                }
                clusters.insert(id.to_string(), addresses);
            }
        }

        Report {
            inventory: Inventory::default(),
            members,
            removed: cluster.removed().map(|node| node.0).collect(),
            clusters,
            witness: mesh.witness().map(ToString::to_string),
        }
    }

    fn renewal_note(&self, target: &str, renewer: SocketAddr, expires_s: u64) -> Note {
        let mesh = self.own.identity().mesh().to_owned();
        let origin = Origin {
            actor: Identity::Renewer { mesh }.to_string(),
            reason: format!(
                "valid until {}, renewed from {}",
                validity::date(expires_s),
                renewer.ip()
            ),
            node: self.handle.node(),
            ..Origin::default()
        };
        Note::new(NoteKind::NodeReport, &origin, "certificate.renewed", target)
    }

    fn reserve_note(&self) -> Result<mpsc::Permit<'_, Note>, String> {
        let permit = self.notes.try_reserve();
        permit.map_err(|_| "cannot audit another renewal before the cluster has a quorum".to_owned())
    }

    async fn serve(&self, caller: CredentialsCaller, request: Bytes) -> Result<Bytes, String> {
        match Request::decode(&request)? {
            Request::Report => {}
            Request::Install { certificate } => {
                let renewer = renewer_address(caller)?;
                let note = self.reserve_note()?;
                let expires_s = self.own.install(renewer, certificate).await?;
                note.send(self.renewal_note(&format!("member/{}", self.handle.node()), renewer, expires_s));
            }
            Request::RecordWitness { expires_s } => {
                let renewer = renewer_address(caller)?;
                self.reserve_note()?
                    .send(self.renewal_note("witness", renewer, expires_s));
            }
        }

        let report = Report {
            inventory: self.own_inventory(),
            ..self.known_hosts()
        };
        report.encode()
    }
}

impl Credentials for NodeCredentials {
    fn inventory(&self) -> Inventory {
        let mut inventory = self.own_inventory();
        self.survey.add_to(&mut inventory);
        inventory
    }

    fn exchange(&self, caller: CredentialsCaller, request: Bytes) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(self.serve(caller, request))
    }
}
