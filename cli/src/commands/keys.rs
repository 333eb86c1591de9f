//! `mesh keys …`. The mesh knows no keys, so these commands get permits from it, and take those to the agents.

mod list;
mod order;
mod restart;
mod stop;

use std::path::PathBuf;

use agent_relay::{TlsOptions, control::Caller};
use api_client::Client;
use clap::Subcommand;
use proto::v1::GetNamespaceRequest;
use rustls_pki_types::ServerName;

use crate::{app::App, failure::Failure, services, values};

/// Subcommands of `mesh keys`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List a service's awake and failing keys on all machines, with their memory, processor time and requests
    List(ServiceArgs),
    /// Give a key a new process, and wait until that is healthy. This also wakes a sleeping key
    Restart(order::Args),
    /// Stop a key's process, and wait for its exit. The key's next request starts it again
    Stop(order::Args),
}

/// Runs a subcommand.
pub async fn run(app: &mut App<'_>, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(args) => list::run(app, &args).await,
        Verb::Restart(args) => restart::run(app, &args).await,
        Verb::Stop(args) => stop::run(app, &args).await,
    }
}

/// The arguments that all subcommands have.
#[derive(Debug, clap::Args)]
pub struct ServiceArgs {
    /// The service whose agents run with --per-key, or its namespace
    #[arg(value_name = "SERVICE", value_parser = values::id)]
    service: String,
    /// Reach the agents over TLS, and trust this authority (PEM), as their own --tls-ca does
    #[arg(long, value_name = "FILE", value_parser = values::input_file())]
    tls_ca: Option<PathBuf>,
    /// The name in the agents' certificates [default: the host of each agent's address]
    #[arg(long, value_name = "NAME", requires = "tls_ca", value_parser = |name: &str| ServerName::try_from(name.to_owned()))]
    tls_name: Option<ServerName<'static>>,
}

impl ServiceArgs {
    fn caller(&self) -> Result<Caller, Failure> {
        Ok(Caller::new(&TlsOptions {
            tls_ca: self.tls_ca.clone(),
            tls_name: self.tls_name.clone(),
            ..TlsOptions::default()
        })?)
    }

    /// Returns the namespace of that name, or else the only one of that service.
    /// The namespace comes first, because a credential that is limited to it may not read its service.
    async fn namespace(&self, client: &Client) -> Result<String, Failure> {
        let id = self.service.clone();
        match client.get_namespace(GetNamespaceRequest { id }).await {
            Ok(namespace) => return Ok(namespace.message.id),
            Err(error) if error.code() == "not_found" => {}
            Err(error) => return Err(error.into()),
        }

        let service = services::get(client, self.service.clone()).await?;
        match service.namespaces.as_slice() {
            [only] => Ok(only.clone()),
            several => Err(Failure::usage(
                format!("cannot tell which namespace of {} is meant", service.name),
                format!("name one of these instead of the service: {}", several.join(", ")),
            )),
        }
    }

    /// Returns the next step after an agent could not be reached.
    fn connection_hint(&self) -> &'static str {
        match self.tls_ca {
            Some(_) => "this machine must reach the agents' own addresses; compare --tls-ca and --tls-name with theirs",
            None => "this machine must reach the agents' own addresses; if they use TLS, add --tls-ca",
        }
    }
}
