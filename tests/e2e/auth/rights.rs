//! Limited scopes on the built programs: two services share a mesh, and each team reaches only its own.

use harness::{
    Mesh, Options, Output, SOON,
    api::{
        audit::{audit, verify_audit},
        clients::tls,
        credentials::{dev_file, token_with_claims},
        nodes::{admin, follower, leader},
        records::register,
        wire::{Caller, Reply, Wire},
    },
    operator::shell::{run, sh, sh_in_dev},
    presets::stable_leader,
    wait_until,
};
use proto::methods::{self, Method, ResponseForm};
use serde_json::{Value, json};

const ORDERS: &str = "mesh.operate:service/orders";
const CARTS: &str = "mesh.operate:service/carts";

fn one_node() -> Options {
    Options {
        nodes: 1,
        ..Options::default()
    }
}

/// Starts a mesh with the services `orders` and `carts`, and the registered peer `shared`.
fn start(options: Options) -> Mesh {
    let mesh = Mesh::start(options).unwrap();
    // Peers stay alive without heartbeats, and only the tests move shards.
    run(
        &mesh,
        "config set presence.suspect_after=10m rebalance.newcomers=off rebalance.mode=off",
    );
    register(&mesh, "shared");
    for service in ["orders", "carts"] {
        create_service(&mesh, service, service);
    }
    mesh
}

/// Creates a namespace of four shards, and joins the peers `SERVICE-1` to `SERVICE-3` with the label `rack=N`.
fn create_service(mesh: &Mesh, service: &str, namespace: &str) {
    run(
        mesh,
        &format!("namespaces create {namespace} --shards 4 --service {service} --wait"),
    );
    let admin = admin(mesh);
    for number in 1..=3 {
        let id = format!("{service}-{number}");
        let request = json!({
            "service": service, "id": id, "endpoints": [format!("{id}:80")], "labels": { "rack": number.to_string() },
            "nonce": format!("{}{number}A=", "A".repeat(41)),
        });
        let joined = admin.call("JoinPeer", request).ok();
        let peer = admin.clone().bearer(joined.str("secret"));
        let is_alive = || peer.call("Heartbeat", json!({ "id": id })).ok().str("health") == "ALIVE";
        wait_until(SOON, "the peer to be alive", is_alive).unwrap();
    }
    let is_placed = || {
        let shards = admin.call("ListShards", json!({ "namespace": namespace })).ok();
        column(&shards, "owner")
            .iter()
            .filter(|owner| !owner.is_empty())
            .count()
            == 4
    };
    wait_until(SOON, "owners for all shards", is_placed).unwrap();
}

fn token(mesh: &Mesh, subject: &str, scope: &str) -> String {
    token_with_claims(mesh, &dev_file(mesh, "jwt.key"), |claims| {
        (claims["sub"], claims["scope"]) = (json!(subject), json!(scope));
    })
}

fn anonymous(mesh: &Mesh, node: u64) -> Caller {
    Caller::new(&mesh.node(node).unwrap().api, Wire::H2, tls(mesh))
}

/// Returns a caller of the leader.
fn person(mesh: &Mesh, subject: &str, scope: &str) -> Caller {
    anonymous(mesh, leader(mesh)).bearer(&token(mesh, subject, scope))
}

/// Returns one field of each item of a list.
fn column<'a>(list: &'a Reply, field: &str) -> Vec<&'a str> {
    let items = list.json["items"].as_array().unwrap().iter();
    items.map(|item| item[field].as_str().unwrap()).collect()
}

/// Returns a request that moves shard 0 of a namespace to another peer of its service.
fn move_request(mesh: &Mesh, service: &str) -> Value {
    let shard = admin(mesh)
        .call("GetShard", json!({ "namespace": service, "shard": 0 }))
        .ok();
    let number = if shard.str("owner").ends_with('1') { 2 } else { 1 };
    json!({ "namespace": service, "shard": 0, "to": format!("{service}-{number}") })
}

#[track_caller]
fn staged_id(reply: Reply) -> String {
    assert_eq!(reply.str("status"), "PENDING_APPROVAL", "{reply:?}");
    reply.str("id").to_owned()
}

/// The ids of an operation, an approval request and a plan of one service.
struct Work {
    operation: String,
    approval: String,
    plan: String,
}

impl Work {
    /// Makes the records as a person whose name and reason contain the service's name.
    fn of(mesh: &Mesh, service: &str) -> Self {
        let team = person(
            mesh,
            &format!("{service}-team"),
            &format!("mesh.operate:service/{service}"),
        );
        let team = team.with("mesh-reason", &format!("for {service}"));
        let drained = team.call("DrainPeer", json!({ "id": format!("{service}-3") })).ok();
        let plan = team.call("CreateRebalancePlan", json!({ "namespace": service })).ok();
        run(mesh, "config set approvals.shards.disable=operator");
        let listed = team.call("ListShards", json!({ "status": "ACTIVE" })).ok();
        let shard = json!({ "namespace": service, "shard": listed.json["items"][0]["shard"] });
        Self {
            operation: drained.str("operation").to_owned(),
            approval: staged_id(team.call("DisableShard", shard)),
            plan: plan.str("id").to_owned(),
        }
    }

    /// Returns the fields of a request that name this service's records, if the request has such fields.
    fn request(&self, service: &str, method: &Method) -> Value {
        let peer = format!("{service}-1");
        let id = match method.service.as_str() {
            "OperationService" => &self.operation,
            "ApprovalService" => &self.approval,
            "RebalanceService" => &self.plan,
            "NamespaceService" => service,
            _ if method.name == "ReportRequests" => service,
            _ => &peer,
        };
        let mut request = json!({});
        let fields = [
            ("id", id),
            ("namespace", service),
            ("service", service),
            ("peer", &peer),
        ];
        for (name, value) in fields {
            if method.input.get_field_by_name(name).is_some() {
                request[name] = json!(value);
            }
        }
        if method.name == "GetService" {
            request["name"] = json!(service);
        }
        if method.http.template.text.contains("{shard}") {
            request["shard"] = json!(0);
        }
        request
    }
}

/// Calls an RPC with the fields that make it show as much as it can. A watch ends after its snapshot.
fn call_widely(caller: &Caller, method: &Method, mut request: Value) -> Reply {
    for (name, value) in [
        ("snapshot", json!(true)),
        ("from_revision", json!(1)),
        ("key", json!("k")),
        ("what", json!("peers.drain")),
    ] {
        if let Some(field) = method.input.get_field_by_name(name) {
            request[field.json_name()] = value;
        }
    }
    match method.form {
        ResponseForm::Events => caller.clone().with("mesh-timeout", "400ms").call(&method.name, request),
        ResponseForm::Message | ResponseForm::Download => caller.call(&method.name, request),
    }
}

#[test]
fn no_rpc_shows_or_changes_another_service() {
    let mesh = start(one_node());
    let (own, other) = (Work::of(&mesh, "orders"), Work::of(&mesh, "carts"));
    let (ann, everything) = (person(&mesh, "ann", ORDERS), admin(&mesh));
    let actions = ann.call("ListActions", json!({})).ok();
    let actions = methods::all().iter().zip(actions.json["actions"].as_array().unwrap());
    let foreign = ["carts", "shared", &other.operation, &other.approval, &other.plan];
    let is_foreign = |reply: &Reply| foreign.iter().any(|word| reply.text.contains(word));
    let (mut filtered, mut wrong) = (0, Vec::new());
    for (method, action) in actions.clone() {
        if method.mutation || method.action.starts_with("sessions.") || action["allowed"] == false {
            continue;
        }
        let names_record = method.http.template.text.contains('{')
            || ["LocateShard", "GetShardHeat", "ExplainKey"].contains(&method.name.as_str());
        let request = match method.name.as_str() {
            "GetCluster" => json!({ "id": mesh.info().clusters[0].id }),
            _ if names_record => own.request("orders", method),
            _ => json!({}),
        };
        let reply = call_widely(&ann, method, request.clone());
        let needs_filter = is_foreign(&call_widely(&everything, method, request));
        let shows_own = reply.text.contains("orders") || reply.text.contains(&own.plan);
        if !reply.is_ok() || is_foreign(&reply) || needs_filter && !shows_own {
            wrong.push(format!("{} for orders: {}", method.name, reply.text));
        }
        filtered += usize::from(needs_filter);
    }

    for (method, action) in actions {
        let request = other.request("carts", method);
        let is_limited = action["limits"] == json!(["service/orders"]);
        let names_record =
            request != json!({}) && (method.form == ResponseForm::Message || method.name == "WatchShards");
        if action["allowed"] == false || (is_limited && names_record) {
            let mut request = request;
            if method.service == "ClusterService" && request.get("id").is_some() {
                request["id"] = json!(1);
            }
            let grpc = (method.form == ResponseForm::Message).then(|| ann.clone().over(Wire::Grpc));
            for caller in std::iter::once(&ann).chain(&grpc) {
                let reply = call_widely(caller, method, request.clone());
                if reply.code() != "scope_missing" {
                    wrong.push(format!("{} for carts: {reply:?}", method.name));
                }
            }
        } else if method.mutation && method.name != "DrainPeers" {
            wrong.push(format!("{} is not confined", method.name));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(filtered >= 18, "only {filtered} responses had anything to leave out");
    ann.call("ListAuditRecords", json!({ "includeCanonical": true }))
        .refused("scope_missing");
    ann.call("WatchAudit", json!({ "includeCanonical": true }))
        .refused("scope_missing");
    // The pages of shards are cached, and must not pass from one caller to another.
    for (caller, shards) in [(&everything, 8), (&ann, 4), (&everything, 8)] {
        assert_eq!(
            column(&caller.call("ListShards", json!({})).ok(), "namespace").len(),
            shards
        );
    }
    verify_audit(&mesh);
}

#[test]
fn refusal_names_the_missing_right_and_both_teams_see_it_in_the_audit_trail() {
    let mesh = start(one_node());
    let ann = person(&mesh, "ann", &format!("mesh.read {ORDERS}"));
    let patch = json!({ "id": "carts-1", "endpoints": ["elsewhere:80"] });
    let refused = ann.call("PatchPeer", patch).refused("scope_missing");
    assert_eq!(refused.str("missingScope"), CARTS);
    assert_eq!(
        refused.str("detail"),
        format!("this call needs the scope {CARTS} for peer/carts-1, and `ann` holds mesh.read and {ORDERS}")
    );
    let shared = ann
        .call("CordonPeer", json!({ "id": "shared" }))
        .refused("scope_missing");
    assert!(shared.str("hint").contains("belongs to no service"), "{shared:?}");
    ann.call("DrainPeer", json!({ "id": "orders-1", "force": true }))
        .refused("scope_missing");
    ann.call("CreateRebalancePlan", json!({})).refused("invalid_argument");
    // The unlimited scope keeps its meaning.
    assert_eq!(column(&ann.call("ListPeers", json!({})).ok(), "id").len(), 7);

    let line = "ann peers.patch peer/carts-1: scope_missing";
    let is_recorded = || audit(&mesh).iter().any(|record| record.detail.contains(line));
    wait_until(SOON, "the refusal in the audit trail", is_recorded).unwrap();
    let shows = |subject, scope| {
        person(&mesh, subject, scope)
            .call("ListAuditRecords", json!({}))
            .ok()
            .text
            .contains(line)
    };
    assert_eq!(
        [shows("ann", ORDERS), shows("cy", CARTS), shows("bob", ORDERS)],
        [true, true, false]
    );

    let reader = person(&mesh, "rae", "mesh.read:namespace/carts");
    assert_eq!(column(&reader.call("ListNamespaces", json!({})).ok(), "id"), ["carts"]);
    assert!(column(&reader.call("ListPeers", json!({})).ok(), "id").is_empty());
    reader
        .call("PauseShard", json!({ "namespace": "carts", "shard": 0 }))
        .refused("scope_missing");
    let of_namespace = person(&mesh, "nat", "mesh.operate:namespace/carts");
    of_namespace
        .call("PauseShard", json!({ "namespace": "carts", "shard": 0 }))
        .ok();
    of_namespace
        .call("DrainPeer", json!({ "id": "carts-1" }))
        .refused("scope_missing");
}

#[test]
fn moves_and_drains_need_the_namespaces_approvals_from_the_same_service() {
    let mesh = start(one_node());
    run(&mesh, "namespaces policy orders --approvals operator");
    let (ann, bob) = (person(&mesh, "ann", ORDERS), person(&mesh, "bob", ORDERS));
    let moved = staged_id(ann.call("MoveShard", move_request(&mesh, "orders")));
    staged_id(ann.call("DrainPeer", json!({ "id": "orders-2" })));
    let approve = |caller: &Caller, id: &str| caller.call("ApproveApproval", json!({ "id": id }));
    approve(&ann, &moved).refused("approval_own");
    approve(&person(&mesh, "cy", CARTS), &moved).refused("scope_missing");
    assert_eq!(approve(&bob, &moved).ok().str("status"), "APPROVED");

    // The selector also matches `carts-3`.
    let drained = staged_id(ann.call("DrainPeers", json!({ "selector": "rack=3" })));
    approve(&person(&mesh, "cy", CARTS), &drained).refused("scope_missing");
    approve(&bob, &drained).ok();
    let operations = bob.call("ListOperations", json!({ "target": "peers/rack=3" })).ok();
    let peers = operations.json["items"][0]["items"].as_array().unwrap();
    assert_eq!(Vec::from_iter(peers.iter().map(|item| &item["peer"])), ["orders-3"]);

    // A retry with fewer rights does not get the response about both services.
    let request = json!({ "selector": "rack=2", "idempotencyKey": "both" });
    let both = person(&mesh, "ann", "mesh.operate")
        .call("DrainPeers", request.clone())
        .ok();
    assert_eq!(both.json["items"].as_array().unwrap().len(), 2, "{both:?}");
    ann.call("DrainPeers", request).refused("idempotency_key_reused");
    ann.call("CancelOperation", json!({ "id": both.str("id") }))
        .refused("scope_missing");
}

#[test]
fn service_that_reuses_a_name_does_not_see_its_past() {
    let mesh = start(one_node());
    let pause = json!({ "namespace": "carts", "shard": 0, "reason": "secret of the first owner" });
    let paused = person(&mesh, "cy", CARTS).call("PauseShard", pause).ok().revision();
    // The deletion waits until the owners' leases have run out.
    run(&mesh, "config set presence.lease=1s");
    run(&mesh, "namespaces delete carts --force --confirm carts --wait");
    run(&mesh, "namespaces create carts --shards 4 --service orders --wait");
    let ann = person(&mesh, "ann", ORDERS);
    let shard = json!({ "namespace": "carts", "shard": 0 });
    for (rpc, request) in [
        ("ListShardHistory", shard.clone()),
        ("DiffShards", json!({ "namespace": "carts", "fromRevision": paused })),
        ("ListAuditRecords", json!({})),
    ] {
        let is_past = |reply: Reply| reply.text.contains("carts-") || reply.text.contains("first owner");
        assert!(is_past(admin(&mesh).call(rpc, request.clone()).ok()), "{rpc}");
        assert!(!is_past(ann.call(rpc, request).ok()), "{rpc}");
    }
    ann.call("GetShard", shard).ok();
    ann.call(
        "GetShard",
        json!({ "namespace": "carts", "shard": 0, "atRevision": paused }),
    )
    .refused("not_found");
}

#[test]
fn limits_hold_through_a_follower_and_in_a_session() {
    let mesh = start(stable_leader());
    let at_follower = anonymous(&mesh, follower(&mesh));
    let by_token = at_follower.clone().bearer(&token(&mesh, "ann", ORDERS));
    let begun = by_token.call("BeginSession", json!({})).ok();
    assert_eq!(begun.json["scopes"], json!([ORDERS]));
    let by_session = at_follower
        .with("cookie", begun.header("set-cookie").split(';').next().unwrap())
        .with("sec-fetch-site", "same-origin")
        .with("mesh-csrf-token", begun.str("csrfToken"));
    assert_eq!(
        by_session.call("GetSession", json!({})).ok().json["scopes"],
        json!([ORDERS])
    );
    let forwarding = by_token.with("mesh-route", "forward");
    for ann in [forwarding.clone(), forwarding.over(Wire::GrpcH3), by_session] {
        ann.call("PauseShard", json!({ "namespace": "orders", "shard": 1 }))
            .ok();
        ann.call("DisableShard", json!({ "namespace": "carts", "shard": 1 }))
            .refused("scope_missing");
        let presence = ann.call("ListPresence", json!({})).ok();
        assert_eq!(column(&presence, "peer"), ["orders-1", "orders-2", "orders-3"]);
        let status = ann.call("GetStatus", json!({})).ok().json;
        assert_eq!(
            (&status["peers"]["active"], &status["shards"]["paused"]),
            (&json!(3), &json!(1))
        );
    }
}

#[test]
fn everyday_commands_work_with_only_a_limited_scope() {
    let mesh = start(one_node());
    let issue =
        format!("meshkit-node certs token --key jwt.key --mesh $MESH --subject ann --scope {ORDERS} --out ann.jwt");
    sh_in_dev(&mesh, &issue, &[]).ok().unwrap();
    let context = dev_file(&mesh, "ann.toml");
    let text = format!(
        "endpoints = {:?}\nca = 'ca.crt'\ntoken_file = 'ann.jwt'\n",
        mesh.endpoints()
    );
    std::fs::write(&context, text).unwrap();
    let as_ann = |line: &str| -> Output {
        let variables = [("MESH_CONTEXT", context.to_str().unwrap())];
        sh(&mesh, mesh.scratch(), &format!("mesh {line}"), &variables)
    };
    let to = move_request(&mesh, "orders")["to"].clone();
    for line in [
        "status",
        "peers list",
        "peers get orders-1",
        "peers label orders-1 tier=gold",
        "peers cordon orders-3",
        "peers uncordon orders-3",
        "peers drain -l rack=3 --dry-run",
        "presence list",
        "namespaces list",
        "namespaces get orders",
        "shards list",
        "shards list --summary",
        "shards get orders/0",
        "shards history orders/0",
        "shards locate orders customer-17",
        "shards simulate --without orders-1",
        "shards disable orders/1 --yes",
        "shards enable orders/1",
        &format!("shards move orders/0 --to {to} --yes"),
        "shards rebalance status",
        "shards rebalance explain",
        "shards rebalance plan --namespace orders",
        "shards rebalance list",
        "peers drain orders-3 --yes",
        "peers undrain orders-3",
        "operations list",
        "approvals list",
        "audit list",
        "config list",
    ] {
        let shown = as_ann(line).ok().unwrap();
        assert!(!shown.stdout.contains("carts"), "{shown:?}");
    }
    assert_eq!(
        as_ann("auth can-i peers.drain").ok().unwrap().stdout,
        "yes, for service/orders\n"
    );
    as_ann("auth can-i mesh.read:namespace/orders").ok().unwrap();
    for what in ["peers.register", "mesh.read", "mesh.read:namespace/carts"] {
        as_ann(&format!("auth can-i {what}")).expect_code(1).unwrap();
    }
    let refused = as_ann("shards pause carts/0").expect_code(4).unwrap();
    assert!(refused.stderr.contains(CARTS), "{refused:?}");
}

#[test]
fn resumed_watch_shows_only_own_changes_and_never_misses_a_deletion() {
    let mesh = start(one_node());
    let ann = person(&mesh, "ann", ORDERS).with("mesh-timeout", "400ms");
    let begun = ann.call("Watch", json!({})).ok();
    let token = begun.text.lines().find_map(|line| line.strip_prefix("id: ")).unwrap();
    for service in ["orders", "carts"] {
        run(&mesh, &format!("shards pause {service}/0 --reason for-{service}"));
        run(&mesh, &format!("peers cordon {service}-1"));
    }
    let shown = ann.call("Watch", json!({ "token": token })).ok().text;
    assert!(
        shown.contains("for-orders") && shown.contains("peer/orders-1"),
        "{shown}"
    );
    assert!(!shown.contains("carts"), "{shown}");

    // The deleted shards no longer have a service, so the watch cannot show their removal.
    run(&mesh, "config set presence.lease=1s");
    run(&mesh, "namespaces delete orders --force --confirm orders --wait");
    let resumed = ann.call("Watch", json!({ "token": token }));
    assert!(resumed.text.contains("a namespace was deleted"), "{resumed:?}");
}

#[test]
fn namespace_approvals_also_cover_holds_changes_of_peers_and_the_operations_of_others() {
    let mesh = start(one_node());
    run(&mesh, "namespaces policy orders --approvals operator");
    let both = format!("{ORDERS} {CARTS}");
    let (ann, bob) = (person(&mesh, "ann", &both), person(&mesh, "bob", ORDERS));
    for service in ["orders", "carts"] {
        let change = |rpc: &str, request: Value| {
            let reply = ann.call(rpc, request).ok();
            assert_eq!(
                reply.json["status"] == "PENDING_APPROVAL",
                service == "orders",
                "{rpc}: {reply:?}"
            );
            reply
        };
        // No peer acknowledges a move, so the drain and the reshape keep running.
        let shard = json!({ "namespace": service, "shard": 0 });
        let owner = admin(&mesh)
            .call("GetShard", shard.clone())
            .ok()
            .str("owner")
            .to_owned();
        change("PatchPeer", json!({ "id": owner, "endpoints": ["elsewhere:80"] }));
        change("PatchPeer", json!({ "id": owner, "labels": { "rack": "9" } }));
        let disabling = change(
            "DisableShard",
            json!({ "namespace": service, "shard": 1, "confirm": format!("{service}/1") }),
        );
        if service == "orders" {
            bob.call("ApproveApproval", json!({ "id": staged_id(disabling) })).ok();
        }
        run(&mesh, &format!("shards enable {service}/1"));
        let selector = if owner.ends_with('1') { "rack=2" } else { "rack=1" };
        let reshaping = admin(&mesh)
            .call(
                "ReshapeNamespace",
                json!({ "id": service, "selector": selector, "movedPermilleMax": 1000 }),
            )
            .ok();
        let apply = sh(
            &mesh,
            mesh.scratch(),
            "mesh export | mesh apply -f - --wait --timeout 1s",
            &[],
        );
        assert_eq!(
            apply.code,
            Some(7),
            "an apply without changes still waits for the reshape: {apply:?}"
        );
        change("CancelOperation", json!({ "id": reshaping.str("operation") }));
        run(&mesh, &format!("peers drain {owner} --yes"));
        change("UndrainPeer", json!({ "id": owner }));
    }
}

#[test]
fn cordon_of_a_services_last_active_peer_needs_its_namespaces_approvals() {
    let mesh = start(one_node());
    run(&mesh, "namespaces policy orders --approvals operator");
    let ann = person(&mesh, "ann", ORDERS);
    for (id, status) in [
        ("orders-1", "CORDONED"),
        ("orders-2", "CORDONED"),
        ("orders-3", "PENDING_APPROVAL"),
    ] {
        assert_eq!(ann.call("CordonPeer", json!({ "id": id })).ok().str("status"), status);
    }
}
