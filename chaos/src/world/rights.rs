//! The rights of simulated clients.

use api_server::{AuthConfig, Authenticator, auth::Binding};
use statemachine::{ClusterId, MeshId};

use super::{
    Result,
    layout::{CLIENTS, MESH, client_uri, peer_uri},
};

/// Makes every client an admin under its own name. A data-plane peer acts only for itself.
pub(crate) fn authenticator(cluster: &str) -> Result<Authenticator> {
    let binding = |number| {
        let client = format!("c{number}");
        Binding {
            matches: client_uri(&client),
            subject: client,
            scopes: vec!["mesh.admin".to_owned()],
        }
    };
    let peers = Binding {
        matches: peer_uri("*"),
        subject: String::new(),
        scopes: vec!["mesh.peer".to_owned()],
    };
    let services = Binding {
        matches: format!("spiffe://{MESH}/service/*"),
        subject: String::new(),
        scopes: vec!["mesh.join".to_owned()],
    };
    let config = AuthConfig {
        bindings: (1..=CLIENTS).map(binding).chain([peers, services]).collect(),
        ..AuthConfig::default()
    };
    Ok(Authenticator::new(
        MeshId::new(MESH)?,
        ClusterId::new(cluster)?,
        &config,
    )?)
}
