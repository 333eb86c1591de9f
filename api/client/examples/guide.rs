//! The example from `docs/reference/api/rust.md`. Run it with the environment of `mesh`.

#![allow(clippy::print_stdout, reason = "it is what an example does")]

use api_client::{
    Client, Context,
    context::Environment,
    watch::{Event, Part, WatchPeers},
};
use meshkit_api_client as api_client;
use proto::v1::{
    CordonPeerRequest, RegisterPeerRequest, UncordonPeerRequest, WatchPeersRequest, audit_record::record,
    watch_message::Message,
};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // Uses `MESH_CONTEXT` or the default context, as `mesh` does. Any node can be the endpoint.
    let client = Client::new(&Context::load(&Default::default(), &Environment::from_process())?)?;

    // Sent to the leader, and retried with the same key if the response is lost, so it is applied once.
    let register = RegisterPeerRequest {
        id: "rs-1".to_owned(),
        endpoints: vec!["10.0.0.7:8443".to_owned()],
        ..Default::default()
    };
    let peer = client.register_peer(register).await?.message;
    println!("{} {}", peer.id, peer.status().as_str_name());

    // Errors are typed.
    let stale = UncordonPeerRequest {
        id: "rs-1".to_owned(),
        if_match: "stale".to_owned(),
        ..Default::default()
    };
    if let Err(error) = client.uncordon_peer(stale).await {
        println!("{} retryable: {}", error.code(), error.retryable());
    }

    // A watch resumes on another node if one fails. Every revision arrives once, in order.
    let mut watch = client.watch::<WatchPeers>(WatchPeersRequest {
        id: "rs-1".to_owned(),
        snapshot: true,
        ..Default::default()
    });
    loop {
        let (part, message) = match watch.next().await? {
            Event::Message { part, message } => (part, message),
            Event::Interrupted { .. } => continue,
        };
        match (part, message.message) {
            (Part::Begun, _) => println!("begun"),
            (Part::Snapshot { last: true }, _) => {
                println!("snapshot");
                let cordon = CordonPeerRequest {
                    id: "rs-1".to_owned(),
                    reason: "looks slow".to_owned(),
                    ..Default::default()
                };
                client.cordon_peer(cordon).await?;
            }
            (Part::Revision, Some(Message::Unit(unit))) => {
                let after = unit.changes.first().and_then(|change| change.after.as_ref());
                if let Some(record::Record::Peer(peer)) = after.and_then(|after| after.record.as_ref()) {
                    println!("{} {} {}", unit.action, peer.id, peer.status().as_str_name());
                }
                return Ok(());
            }
            _ => {}
        }
    }
}
