//! One call that brings a record closer to the files.

use api_client::{Client, Error, Mutation};
use proto::v1;
use serde::Serialize;

use super::{Fields, clusters, namespaces, settings};
use crate::{
    app::App,
    commands::namespaces::reshape,
    failure::Failure,
    history_loss,
    mutation::MutationArgs,
    output::{
        Format,
        diff::{self, Difference},
        json, sanitize,
    },
};

/// The call of a step.
#[derive(Clone)]
pub enum Request {
    Settings(v1::PatchConfigRequest),
    Cluster(v1::ApplyClusterRequest),
    Create(v1::CreateNamespaceRequest),
    Policy(v1::SetNamespacePolicyRequest),
    Reshape(v1::ReshapeNamespaceRequest),
    Delete(v1::DeleteNamespaceRequest),
}

/// A change of one record. Its serialized fields are the JSON output.
#[derive(Serialize)]
pub struct Step {
    /// `settings`, `namespace/orders`
    pub record: String,
    /// `created`, `changed`, `reshaped` or `deleted`.
    pub effect: &'static str,
    pub differences: Vec<Difference>,
    /// The id of the approval that it waits for.
    pub approval: Option<String>,
    /// The consequences that its differences do not show, such as deleted history.
    pub warnings: Vec<String>,
    #[serde(skip)]
    pub request: Request,
    /// The record's ETag when it was compared, or empty if it is new.
    #[serde(skip)]
    pub etag: String,
    #[serde(skip)]
    before: Fields,
    /// `FILE:LINE` by key. The empty key stands for the whole record.
    #[serde(skip)]
    places: Fields,
}

/// A record after a step.
#[derive(Default)]
pub struct Outcome {
    fields: Fields,
    /// The warning of the history that the step deletes.
    history_loss: Option<String>,
    pub etag: String,
    /// The operation that completes the change, if there is one.
    pub operation: String,
}

impl Step {
    /// Returns the step, if the fields differ.
    pub(super) fn new(request: Request, etag: &str, before: &Fields, after: &Fields, places: &Fields) -> Option<Self> {
        let (record, effect) = match &request {
            Request::Settings(_) => ("settings".to_owned(), "changed"),
            Request::Cluster(one) => (
                format!("cluster/{}", one.id),
                if etag.is_empty() { "created" } else { "changed" },
            ),
            Request::Create(one) => (format!("namespace/{}", one.id), "created"),
            Request::Policy(one) => (format!("namespace/{}", one.id), "changed"),
            Request::Reshape(one) => (format!("namespace/{}", one.id), "reshaped"),
            Request::Delete(one) => (format!("namespace/{}", one.id), "deleted"),
        };
        (before != after).then(|| Self {
            record,
            effect,
            differences: diff::between_fields(before, after),
            approval: None,
            warnings: Vec::new(),
            request,
            etag: etag.to_owned(),
            before: before.clone(),
            places: places.clone(),
        })
    }

    /// Makes a dry run. Its result also removes differences of spelling, such as `60m` and `1h`.
    pub(super) async fn check(&mut self, client: &Client, args: &MutationArgs) -> Result<(), Error> {
        let outcome = self
            .send(
                client,
                &MutationArgs {
                    dry_run: true,
                    ..args.clone()
                },
            )
            .await?;
        self.differences = diff::between_fields(&self.before, &outcome.fields);
        match outcome.history_loss {
            Some(warning) => self.warnings.push(warning),
            None => self.warn_of_shorter_retention(),
        }
        Ok(())
    }

    /// Warns from the differences alone. The caller may be refused the dry run, or no record may be old enough yet.
    pub(super) fn warn_of_shorter_retention(&mut self) {
        if matches!(self.request, Request::Settings(_)) {
            let warnings = self.differences.iter().filter_map(settings::warn_of_shorter_retention);
            self.warnings.extend(warnings);
        }
    }

    /// Warns of what the step does to a namespace's shards.
    pub(super) async fn warn_of_shards(&mut self, client: &Client) {
        match &self.request {
            Request::Reshape(request) => {
                // The simulation needs more rights than a comparison does.
                let moves = reshape::describe_moves(client, request).await;
                let warning = moves.unwrap_or_else(|_| "its shards move to match the new placement".to_owned());
                self.warnings.push(warning);
            }
            Request::Delete(_) => {
                let warning = "its shard assignments are deleted, and its keys are no longer served";
                self.warnings.push(warning.to_owned());
            }
            Request::Settings(_) | Request::Cluster(_) | Request::Create(_) | Request::Policy(_) => {}
        }
    }

    /// Sends the request. The mesh refuses it if the record has changed since it was compared.
    pub async fn send(&self, client: &Client, args: &MutationArgs) -> Result<Outcome, Error> {
        let namespace = match self.request.clone() {
            Request::Settings(request) => {
                let config = client.patch_config(self.with(args, request)).await?.message;
                return Ok(Outcome {
                    fields: settings::fields(&config),
                    history_loss: history_loss::warning(&config),
                    ..Outcome::default()
                });
            }
            Request::Cluster(request) => {
                let cluster = client.apply_cluster(self.with(args, request)).await?.message;
                return Ok(Outcome {
                    fields: clusters::Descriptor::of(&cluster).fields(),
                    ..Outcome::default()
                });
            }
            Request::Create(request) => client.create_namespace(self.with(args, request)).await?.message,
            Request::Policy(request) => client.set_namespace_policy(self.with(args, request)).await?.message,
            Request::Reshape(request) => client.reshape_namespace(self.with(args, request)).await?.message,
            Request::Delete(request) => {
                let operation = client
                    .delete_namespace(self.with(args, request))
                    .await?
                    .message
                    .operation;
                return Ok(Outcome {
                    operation,
                    ..Outcome::default()
                });
            }
        };

        Ok(Outcome {
            fields: namespaces::fields(&namespace),
            history_loss: None,
            etag: namespace.etag,
            operation: namespace.operation,
        })
    }

    fn with<R: Mutation>(&self, args: &MutationArgs, mut request: R) -> R {
        args.copy_into(&mut request);
        request.set_if_match(self.etag.clone());
        request
    }

    /// Returns the place of the longest key that the mesh's refusal names, or else that of the record.
    pub(super) fn place_of(&self, error: &Error) -> &str {
        let is_field = |key: &str| !key.is_empty() && error.problem().field.ends_with(key);
        let named = self
            .places
            .iter()
            .filter(|(key, _)| is_field(key) || error.detail().contains(*key));
        let best = named.max_by_key(|(key, _)| (is_field(key), key.len()));
        best.map_or("the input", |(_, place)| place)
    }

    pub(super) fn describe_refusal(&self, error: &Error) -> String {
        let hint = match (&self.request, error.hint()) {
            (Request::Delete(request), _) if !request.force => {
                format!(" (to delete it with its shards, add --confirm {})", request.id)
            }
            (_, hint) if hint.is_empty() || error.code() == "invalid_argument" => String::new(),
            (_, hint) => format!(" ({hint})"),
        };
        format!("{} cannot be {}: {}{hint}", self.record, self.effect, error.detail())
    }

    /// Prints the record with a status such as "would be created", the differences and the warnings.
    /// Documents are printed later.
    pub fn print(&self, app: &mut App<'_>, status: &str) -> Result<(), Failure> {
        let record = sanitize(&self.record);
        match app.format() {
            Format::Table | Format::Wide => {
                app.print(&format!(
                    "{record} {status}\n{}",
                    diff::render(&self.differences, app.streams.colour)
                ))?;
                for warning in &self.warnings {
                    app.print_line(&format!("  warning: {}", sanitize(warning)))?;
                }
            }
            Format::Name => {
                app.print_line(&record)?;
                for warning in &self.warnings {
                    app.streams.eprint(&format!("warning: {record}: {}", sanitize(warning)));
                }
            }
            Format::Jsonl => app.print(&json::document_line(self)?)?,
            Format::Json | Format::Yaml => {}
        }
        Ok(app.streams.flush()?)
    }
}

/// Prints all steps, if the format is one document.
pub fn print_document(app: &mut App<'_>, steps: &[Step]) -> Result<(), Failure> {
    let document = std::collections::BTreeMap::from([("items", steps)]);
    match app.format() {
        Format::Json => Ok(app.print(&json::document(&document)?)?),
        Format::Yaml => Ok(app.print(&json::document_yaml(&document)?)?),
        Format::Table | Format::Wide | Format::Name | Format::Jsonl => Ok(()),
    }
}
