//! The OpenAPI 3.1 document, derived from the contract's descriptors and comments.

use std::collections::BTreeMap;

use prost_reflect::{EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor};
use proto::methods::{self, HttpVerb, Method, ResponseForm, Segment, comment};
use serde_json::{Map, Value, json};

/// The largest integer that JSON numbers hold exactly.
const INTEGER_MAX: u64 = (1 << 53) - 1;

/// Builds the OpenAPI document.
#[must_use]
pub fn document() -> Value {
    let mut schemas = Schemas::default();
    let mut paths: Map<String, Value> = Map::new();
    for method in methods::all() {
        let path = paths
            .entry(method.http.template.text.clone())
            .or_insert_with(|| json!({}));
        path[method.http.verb.as_str().to_ascii_lowercase()] = operation(method, &mut schemas);
    }
    add_pages(&mut paths);
    let mut schemas = schemas.into_map();
    schemas.insert("Problem".to_owned(), problem());
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "MeshKit",
            "version": "v1",
            "description": "The control plane's REST API. It is derived from the gRPC contract `meshkit.v1`: the same \
                            calls, errors and headers. Every path is served under `/control` as well.",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "servers": [{ "url": "/" }],
        "security": [{ "token": [] }, { "certificate": [] }],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {
                "token": { "type": "http", "scheme": "bearer", "bearerFormat": "JWT",
                    "description": "Its `scope` claim holds `mesh.read`, `mesh.observe`, `mesh.operate` or `mesh.admin`; \
                                    higher ones include lower ones. `mesh.join` and `mesh.peer` are bound to one service or peer. \
                                    A joined peer sends its secret instead of a JWT." },
                "certificate": { "type": "mutualTLS" },
            },
            "headers": response_headers(),
            "parameters": request_headers(),
            "responses": { "Problem": {
                "description": "An error. `code` is stable and documented.",
                "content": { "application/problem+json": { "schema": { "$ref": "#/components/schemas/Problem" } } },
            } },
        },
    })
}

fn operation(method: &Method, schemas: &mut Schemas) -> Value {
    let mut parameters = Vec::new();
    let mut in_path = Vec::new();
    for segment in &method.http.template.segments {
        if let Segment::Variable(name) = segment
            && let Some(field) = method.input.get_field_by_name(name)
        {
            in_path.push(field.number());
            parameters.push(
                json!({ "name": field.json_name(), "in": "path", "required": true, "schema": schemas.field_schema(&field) }),
            );
        }
    }
    let other_fields: Vec<FieldDescriptor> = method
        .input
        .fields()
        .filter(|field| !in_path.contains(&field.number()))
        .collect();
    if !method.http.body {
        for field in &other_fields {
            parameters.push(json!({
                "name": field.json_name(), "in": "query", "schema": schemas.field_schema(field),
                "description": doc_of(field),
            }));
        }
    }
    let reference = |name: &str| json!({ "$ref": format!("#/components/parameters/{name}") });
    parameters.push(reference("Mesh-Timeout"));
    let has_field = |field: &str| method.input.get_field_by_name(field).is_some();
    if method.mutation {
        parameters.push(reference("Mesh-Route"));
        parameters.extend(["Mesh-Reason", "Mesh-Ticket"].map(reference));
    } else if method.leader {
        parameters.push(reference("Mesh-Route"));
    } else {
        parameters.extend(["Mesh-Consistency", "Mesh-Route"].map(reference));
    }
    if method.form == ResponseForm::Events {
        parameters.extend(["Last-Event-ID", "Mesh-Transport-Downgrade"].map(reference));
    }
    if has_field("dry_run") {
        parameters.extend(["Mesh-Dry-Run", "If-Match", "Idempotency-Key"].map(reference));
    } else if method.mutation {
        // Mutations without an ETag accept these two only as headers.
        parameters.extend(["Mesh-Dry-Run", "Idempotency-Key"].map(reference));
    }
    let has_etag = method.output.get_field_by_name("etag").is_some();
    let mut operation = json!({
        "operationId": method.name,
        "tags": [method.service.trim_end_matches("Service")],
        "summary": method.doc.lines().next().unwrap_or_default(),
        "description": format!("{}\n\nNeeds the scope `{}`.", method.doc, method.scope).trim(),
        "parameters": parameters,
        "responses": responses(method, has_etag, schemas),
        "x-meshkit-action": method.action,
        "x-meshkit-scope": method.scope.as_str(),
    });
    if method.http.body {
        let schema = schemas.object(&other_fields, true);
        let required = method.input.get_field_by_name("endpoints").is_some();
        operation["requestBody"] =
            json!({ "required": required, "content": { "application/json": { "schema": schema } } });
    }
    if method.http.verb == HttpVerb::Get
        && (has_etag || PAGES.contains(&method.name.as_str()))
        && let Some(parameters) = operation["parameters"].as_array_mut()
    {
        parameters.push(reference("If-None-Match"));
    }
    operation
}

/// Lists whose pages have an ETag, because they show only the mesh at one revision.
const PAGES: [&str; 7] = [
    "ListPeers",
    "ListOperations",
    "ListClusters",
    "ListConfigVersions",
    "ListNamespaces",
    "ListShards",
    "ListShardHistory",
];

fn responses(method: &Method, has_etag: bool, schemas: &mut Schemas) -> Value {
    let header = |name: &str| {
        (
            name.to_owned(),
            json!({ "$ref": format!("#/components/headers/{name}") }),
        )
    };
    let mut headers: Map<String, Value> = ["Mesh-Revision", "Mesh-Epoch", "Mesh-Leader", "Mesh-Request-Id"]
        .map(header)
        .into_iter()
        .collect();
    headers.extend([header(if method.mutation {
        "Mesh-Lease-Ms"
    } else {
        "Mesh-Staleness-Ms"
    })]);
    let is_page = PAGES.contains(&method.name.as_str());
    if has_etag || is_page {
        headers.extend([header("ETag")]);
    }
    if method.mutation && method.input.get_field_by_name("dry_run").is_some() {
        headers.extend(["Mesh-Dry-Run", "Mesh-Replayed", "Mesh-Approval-Needed"].map(header));
    } else if method.mutation {
        headers.extend(["Mesh-Dry-Run", "Mesh-Replayed"].map(header));
    }
    let (description, content) = match method.form {
        ResponseForm::Message => (
            "The response.",
            json!({ "application/json": { "schema": response_schema(method, schemas) } }),
        ),
        ResponseForm::Events => (
            "Server-sent events. Each has its type as `event` and the message as `data`. If a watch can resume after \
             an event, its `id` is the token to send in `Last-Event-ID`. A stream that the node ends has a \
             last event named `error`, whose data is a problem document.",
            json!({ "text/event-stream": { "schema": schemas.reference(&method.output) } }),
        ),
        ResponseForm::Download => (
            "The file, streamed without a content length. An aborted body is incomplete.",
            json!({ "application/octet-stream": { "schema": { "type": "string", "format": "binary" } } }),
        ),
    };
    let mut responses = json!({
        "200": {
            "description": description,
            "headers": headers,
            "content": content,
        },
        "default": { "$ref": "#/components/responses/Problem" },
    });
    if method.http.verb == HttpVerb::Get && has_etag {
        responses["304"] = json!({ "description": "The record still has the ETag that `If-None-Match` names." });
    } else if is_page {
        responses["304"] = json!({ "description": "The page still has the ETag that `If-None-Match` names: nothing has changed since." });
    }
    if may_need_approval(method) {
        responses["202"] = json!({
            "description": "Accepted and waiting for approval. Nothing has changed yet.",
            "content": { "application/json": { "schema": schemas.reference(&proto::descriptor::<proto::v1::Approval>()) } },
        });
    }
    if method.mutation || method.leader {
        responses["307"] = json!({
            "description": "Another node is the leader. Resend the request to `Location` with its credential, or send \
                            `Mesh-Route: forward`.",
            "headers": { "Location": { "schema": { "type": "string", "format": "uri" } } },
            "content": { "application/problem+json": { "schema": { "$ref": "#/components/schemas/Problem" } } },
        });
    }
    responses
}

/// Returns the schema of a method's response. A dry run adds the member `preview`.
fn response_schema(method: &Method, schemas: &mut Schemas) -> Value {
    let message = schemas.reference(&method.output);
    if method.input.get_field_by_name("dry_run").is_none() {
        return message;
    }
    let mut preview = schemas.reference(&proto::descriptor::<proto::v1::Preview>());
    preview["description"] = "With a dry run only: every check, and what would change.".into();
    json!({ "allOf": [message, { "type": "object", "properties": { "preview": preview } }] })
}

/// Returns true if an approval rule can apply to the method.
fn may_need_approval(method: &Method) -> bool {
    let rule = statemachine::record::definition(&format!("approvals.{}", method.action));
    // A failback falls under the rule for promotions.
    rule.is_some_and(|rule| !rule.unit.choices().is_empty()) || method.action == "clusters.failback"
}

fn add_pages(paths: &mut Map<String, Value>) {
    let plain = json!({ "text/plain": { "schema": { "type": "string" } } });
    let page = |id: &str, summary: &str, anonymous: bool| {
        let mut page = json!({
            "operationId": id, "tags": ["Node"], "summary": summary,
            "responses": {
                "200": { "description": "The page.", "content": plain },
                "default": { "$ref": "#/components/responses/Problem" },
            },
        });
        if anonymous {
            page["security"] = json!([]);
        }
        page
    };
    let mut ready = page(
        "Ready",
        "Readiness: there is a leader, and this node has a state to serve.",
        true,
    );
    ready["responses"]["503"] = json!({ "description": "Not ready.", "content": plain });
    ready["description"] =
        "With `?role=active` or `?role=passive`, the node's cluster must also have that role.".into();
    let mut metrics = page("Metrics", "Metrics in the Prometheus text format.", false);
    metrics["description"] = "Needs the scope `mesh.observe`.".into();
    let mut openapi = page("OpenApi", "This document.", true);
    openapi["responses"]["200"]["content"] = json!({ "application/json": { "schema": { "type": "object" } } });
    paths.insert(
        "/livez".to_owned(),
        json!({ "get": page("Live", "Liveness: the process responds, and neither its disk nor its apply loop is stuck.", true) }),
    );
    paths.insert("/readyz".to_owned(), json!({ "get": ready }));
    paths.insert("/metrics".to_owned(), json!({ "get": metrics }));
    paths.insert("/openapi.json".to_owned(), json!({ "get": openapi }));
}

fn request_headers() -> Value {
    let header = |name: &str, description: &str, schema: Value| json!({ "name": name, "in": "header", "description": description, "schema": schema });
    let text = || json!({ "type": "string" });
    let all = [
        header(
            "Mesh-Reason",
            "The reason, for the audit trail: at most 1024 bytes. Same as the field `reason`.",
            text(),
        ),
        header(
            "Mesh-Ticket",
            "The change ticket: at most 128 bytes. Same as the field `ticket`.",
            text(),
        ),
        header(
            "Mesh-Dry-Run",
            "Returns what would happen, and changes nothing.",
            json!({ "type": "boolean" }),
        ),
        header(
            "Mesh-Timeout",
            "The request's timeout: `500ms`, `2.5s`, `1m30s`.",
            text(),
        ),
        header(
            "Mesh-Consistency",
            "The consistency of a read.",
            json!({ "type": "string", "enum": ["linearizable", "local"], "default": "linearizable" }),
        ),
        header(
            "Mesh-Route",
            "With `forward`, a follower passes the request on to its leader, and a passive cluster to the active one. \
             Generated clients should send `forward`, the default here, because they cannot follow a redirect with their \
             credential. A node treats a request without this header as `redirect`.",
            json!({ "type": "string", "enum": ["redirect", "forward"], "default": "forward" }),
        ),
        header(
            "Last-Event-ID",
            "The id of the last received event. The watch resumes after it. Overrides the parameter `token`.",
            text(),
        ),
        header(
            "Mesh-Transport-Downgrade",
            "The client's reason for an older protocol, in one word: `timeout`, `refused`. The first message repeats it.",
            text(),
        ),
        header(
            "If-Match",
            "Applies the change only if the record's ETag is in this comma-separated list.",
            text(),
        ),
        header(
            "If-None-Match",
            "The response is 304 if the record or page has this ETag.",
            text(),
        ),
        header(
            "Idempotency-Key",
            "Makes a retry safe: at most 64 bytes, preferably a ULID.",
            text(),
        ),
    ];
    let named = all
        .into_iter()
        .map(|header| (header["name"].as_str().unwrap_or_default().to_owned(), header));
    Value::Object(named.collect())
}

fn response_headers() -> Value {
    let integer = || json!({ "type": "integer", "minimum": 0, "maximum": INTEGER_MAX });
    let header = |description: &str, schema: Value| json!({ "description": description, "schema": schema });
    json!({
        "ETag": header("Changes with every change of the record.", json!({ "type": "string" })),
        "Mesh-Revision": header("The mesh revision that the response shows.", integer()),
        "Mesh-Epoch": header("The mesh's fencing number.", integer()),
        "Mesh-Leader": header("The leader's API endpoint, as the node knows it.", json!({ "type": "string" })),
        "Mesh-Lease-Ms": header("Under lease fencing: the time from the request's arrival to the end of the lease.", integer()),
        "Mesh-Staleness-Ms": header("On a cluster that is not active: the maximum age of the data.", integer()),
        "Mesh-Request-Id": header("The request's id in logs and the audit trail.", json!({ "type": "string" })),
        "Mesh-Dry-Run": header("`true` for a dry run, which changed nothing.", json!({ "type": "boolean" })),
        "Mesh-Approval-Needed": header("With a dry run: the approvers that the request would need.", json!({
            "type": "string", "enum": ["operator", "admin", "two_admins"],
        })),
        "Mesh-Replayed": header("`true` if an earlier response is replayed.", json!({ "type": "boolean" })),
    })
}

/// Returns the schema of the problem document (RFC 9457).
fn problem() -> Value {
    let text = |description: &str| json!({ "type": "string", "description": description });
    let integer = |description: &str| json!({ "type": "integer", "description": description });
    json!({
        "type": "object",
        "required": ["type", "title", "status", "code", "detail", "retryable"],
        "properties": {
            "type": text("`urn:meshkit:error:<code>`"),
            "title": text("The code in words."),
            "status": integer("The HTTP status."),
            "code": text("Stable and documented."),
            "detail": text("A description of the failure, with names and values."),
            "hint": text("The suggested next step."),
            "retryable": { "type": "boolean", "description": "True if the same request may succeed later." },
            "requestId": text("The request's id in logs and the audit trail."),
            "currentEtag": text("With `etag_mismatch`: the record's current ETag."),
            "leader": {
                "type": "object",
                "description": "With `not_leader`: the leader.",
                "properties": { "id": integer("The node."), "api": text("`https://host:port`") },
            },
            "missingScope": text("With `scope_missing`: the scope that the call needs."),
            "measured": text("With a failed precondition: the measured value."),
            "limit": text("With a failed precondition: the limit."),
            "field": text("With `invalid_argument`: the field."),
            "revision": integer("With `compacted`: the oldest available revision. With `diverged`: the revision at which the timeline was cut."),
            "retryAfterMs": integer("The delay before a retry, in milliseconds."),
            "activeCluster": text("With `not_active`: the active cluster, if it is known."),
            "endpoints": { "type": "array", "items": { "type": "string" }, "description": "The active cluster's endpoints." },
            "epoch": integer("The active cluster's epoch."),
            "token": text("If the node ended a watch: the resume token."),
            "preview": { "$ref": "#/components/schemas/Preview", "description": "With a rejected dry run: the checks." },
        },
    })
}

/// Message schemas, built on first reference.
#[derive(Default)]
struct Schemas(BTreeMap<String, Value>);

impl Schemas {
    /// Returns a reference to a message's schema.
    fn reference(&mut self, message: &MessageDescriptor) -> Value {
        let name = schema_name(message.full_name());
        if !self.0.contains_key(&name) {
            // The placeholder stops the recursion if messages refer to one another.
            self.0.insert(name.clone(), Value::Null);
            let fields: Vec<_> = message.fields().collect();
            let mut schema = self.object(&fields, false);
            let doc = comment(&message.parent_file(), message.path());
            if !doc.is_empty() {
                schema["description"] = doc.into();
            }
            self.0.insert(name.clone(), schema);
        }
        json!({ "$ref": format!("#/components/schemas/{name}") })
    }

    /// Returns an object schema with these fields. Requests are `closed`; responses may gain fields in later releases.
    fn object(&mut self, fields: &[FieldDescriptor], closed: bool) -> Value {
        let mut properties = Map::new();
        for field in fields {
            let mut schema = self.field_schema(field);
            let doc = doc_of(field);
            if !doc.is_empty() {
                schema["description"] = doc.into();
            }
            properties.insert(field.json_name().to_owned(), schema);
        }
        let mut object = json!({ "type": "object", "properties": properties });
        if closed {
            object["additionalProperties"] = false.into();
        }
        object
    }

    fn field_schema(&mut self, field: &FieldDescriptor) -> Value {
        let kind = field.kind();
        if let Kind::Message(entry) = &kind
            && entry.is_map_entry()
        {
            return json!({ "type": "object", "additionalProperties": self.kind(&entry.map_entry_value_field().kind()) });
        }
        let schema = self.kind(&kind);
        if field.is_list() {
            json!({ "type": "array", "items": schema })
        } else {
            schema
        }
    }

    fn kind(&mut self, kind: &Kind) -> Value {
        match kind {
            Kind::Bool => json!({ "type": "boolean" }),
            Kind::String => json!({ "type": "string" }),
            Kind::Bytes => json!({ "type": "string", "contentEncoding": "base64" }),
            Kind::Float | Kind::Double => json!({ "type": "number" }),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => json!({ "type": "integer", "format": "int32" }),
            Kind::Uint32 | Kind::Fixed32 => json!({ "type": "integer", "minimum": 0, "maximum": u32::MAX }),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => json!({ "type": "integer", "format": "int64" }),
            Kind::Uint64 | Kind::Fixed64 => json!({ "type": "integer", "minimum": 0, "maximum": INTEGER_MAX }),
            Kind::Enum(words) => enum_schema(words),
            Kind::Message(message) => match message.full_name() {
                "google.protobuf.Timestamp" => json!({ "type": "string", "format": "date-time" }),
                "google.protobuf.Duration" => json!({ "type": "string", "pattern": r"^[0-9]+(\.[0-9]{1,9})?s$" }),
                // Only settings have this type. They take no booleans, lists or objects.
                "google.protobuf.Value" => json!({ "type": ["integer", "string", "null"] }),
                _ => self.reference(message),
            },
        }
    }

    fn into_map(self) -> Map<String, Value> {
        self.0.into_iter().collect()
    }
}

fn enum_schema(words: &EnumDescriptor) -> Value {
    let words: Vec<_> = words
        .values()
        .filter(|value| value.number() != 0)
        .map(|value| value.name().to_owned())
        .collect();
    json!({ "type": "string", "enum": words })
}

/// Strips the package: `meshkit.v1.AuditRecord.Change` becomes `AuditRecord.Change`.
fn schema_name(full_name: &str) -> String {
    full_name.strip_prefix("meshkit.v1.").unwrap_or(full_name).to_owned()
}

fn doc_of(field: &FieldDescriptor) -> String {
    comment(&field.parent_message().parent_file(), field.path())
}
