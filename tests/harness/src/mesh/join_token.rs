//! Join credentials for the services of a running mesh.

use std::path::PathBuf;

use crate::error::Doing;
use crate::{Error, Mesh};

impl Mesh {
    /// Issues the `mesh.join` token of a service.
    ///
    /// # Errors
    /// `meshkit-node certs token` fails.
    pub fn service_token(&self, service: &str) -> Result<String, Error> {
        let key = self.info().ca.with_file_name("jwt.key");
        let out = self.scratch().join(format!("service-{service}.jwt"));
        let arguments = format!("certs token --mesh {} --service {service} --force", self.info().mesh);
        let files = ["--key".into(), key, "--out".into(), out.clone()];
        self.programs()
            .node(arguments.split(' ').map(PathBuf::from).chain(files))
            .ok()?;
        let token = std::fs::read_to_string(&out).doing(format!("reading {}", out.display()))?;
        Ok(token.trim().to_owned())
    }
}
