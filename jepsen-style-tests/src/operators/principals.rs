//! The principals of the workload, each with its own token and client.

use std::{path::PathBuf, sync::Arc, time::Duration};

use api_client::{
    Client, Context,
    context::{Environment, Flags},
};
use harness::Mesh;

use crate::{Result, error::Doing as _};

/// Timeout for one call. It exceeds an election on a busy machine.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// One operator in this many is an admin.
const ADMIN_EVERY: usize = 5;

/// A principal with its own token.
#[derive(Clone)]
pub struct Principal {
    /// The subject.
    pub name: Arc<str>,
    /// True for an admin.
    pub admin: bool,
    /// Their client.
    pub client: Client,
}

/// All principals of a run.
pub struct Principals {
    /// The operators that make changes.
    pub operators: Vec<Principal>,
    /// The admin that sets up the mesh and reads the results.
    pub root: Principal,
    /// A read-only principal that attempts forbidden changes.
    pub reader: Principal,
}

impl Principals {
    /// Creates `operators` operators, the admin and the reader. Every second operator uses HTTP/2, and the rest choose
    /// automatically.
    ///
    /// # Errors
    /// A token cannot be signed, or a client cannot be created.
    pub fn create(mesh: &Mesh, operators: usize) -> Result<Self> {
        let nodes = mesh.ids().len().max(1);
        let operators = (0..operators).map(|index| {
            let scope = match index % ADMIN_EVERY {
                0 => "mesh.admin",
                _ => "mesh.operate",
            };
            let transport = if index % 2 == 0 { "auto" } else { "h2" };
            create_principal(mesh, &format!("operator-{index}"), scope, transport, index % nodes)
        });
        Ok(Self {
            operators: operators.collect::<Result<_>>()?,
            root: create_principal(mesh, "root", "mesh.admin", "h2", 0)?,
            reader: create_principal(mesh, "reader", "mesh.read", "h2", 0)?,
        })
    }
}

/// Creates the principal `subject`, with a client that tries the node at index `first` first.
pub fn create_principal(mesh: &Mesh, subject: &str, scope: &str, transport: &str, first: usize) -> Result<Principal> {
    let token = token_file(mesh, subject, scope)?;
    let mut endpoints = mesh.endpoints();
    endpoints.rotate_left(first);
    let flags = Flags {
        context: Some(mesh.context("read")),
        endpoints: Some(endpoints.join(",")),
        token_file: Some(token),
        timeout: Some(CALL_TIMEOUT),
        transport: Some(transport.to_owned()),
        ..Flags::default()
    };
    let context = Context::load(&flags, &Environment::default()).doing("reading the context")?;
    Ok(Principal {
        name: subject.into(),
        admin: scope == "mesh.admin",
        client: Client::new(&context).doing("creating a client")?,
    })
}

/// Returns the token file of `subject`, signed with the mesh's key.
pub fn token_file(mesh: &Mesh, subject: &str, scope: &str) -> Result<PathBuf> {
    let key = mesh.info().ca.with_file_name("jwt.key");
    let file = mesh.scratch().join(format!("{subject}.jwt"));
    if !file.exists() {
        let (key, out) = (key.display().to_string(), file.display().to_string());
        let signed = mesh.programs().node([
            "certs",
            "token",
            "--key",
            &key,
            "--mesh",
            &mesh.info().mesh,
            "--subject",
            subject,
            "--scope",
            scope,
            "--out",
            &out,
        ]);
        signed.ok()?;
    }
    Ok(file)
}
