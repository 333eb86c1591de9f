//! A service with one key, whose database was imported into the S3 server.

use std::{
    fs,
    path::{Path, PathBuf},
};

use harness::{Mesh, S3Server, wait_until};

use super::{
    output_of,
    server::{DATABASE, KEY, READ, Server},
    set_credentials,
};
use crate::{
    Result,
    agent::{Agent, PATIENCE, Service, http::get},
};

/// The parts that all measurements of one size share.
pub(super) struct Setup<'a> {
    mesh: &'a Mesh,
    pub store: &'a S3Server,
    pub server: &'a Server,
    size_mb: u16,
    /// The database with which each measurement begins.
    original: PathBuf,
}

impl<'a> Setup<'a> {
    pub fn create(mesh: &'a Mesh, store: &'a S3Server, server: &'a Server, size_mb: u16) -> Result<Self> {
        let folder = mesh.scratch().join(format!("original-{size_mb}mb"));
        server.fill(&folder, size_mb)?;
        let setup = Self {
            mesh,
            store,
            server,
            size_mb,
            original: folder.join(DATABASE),
        };

        // A new SeaweedFS delays uploads while it creates volumes.
        // A failed put may arrive late, so no agent uses this prefix.
        let url = store.url(&setup.name("warm-up"));
        wait_until(PATIENCE, "a first `mesh databases put`", || {
            setup.put_original(&url).is_ok()
        })?;
        Ok(setup)
    }

    fn put_original(&self, url: &str) -> Result<()> {
        let mut put = self.mesh.programs().command("mesh");
        put.args(["databases", "put", KEY]).arg(&self.original);
        put.args(["--sqlite", DATABASE, "--store", url, "--yes"]);
        set_credentials(&mut put);
        output_of(&mut put).map(drop)
    }

    /// Returns the name for a service, a folder or a prefix in the store.
    pub fn name(&self, purpose: &str) -> String {
        format!("{purpose}-{}mb", self.size_mb)
    }

    /// Returns a new folder with a copy of the original database.
    pub fn copy_original(&self, purpose: &str) -> Result<PathBuf> {
        let folder = self.mesh.scratch().join(self.name(purpose));
        fs::create_dir(&folder)?;
        fs::copy(&self.original, folder.join(DATABASE))?;
        Ok(folder)
    }
}

pub(super) struct Site<'a> {
    setup: &'a Setup<'a>,
    service: Service,
    url: String,
}

impl<'a> Site<'a> {
    pub fn create(setup: &'a Setup<'a>, purpose: &str) -> Result<Self> {
        let name = setup.name(purpose);
        let service = Service::create_with(setup.mesh, &name, "--shards 1")?;
        let url = setup.store.url(&name);
        setup.put_original(&url)?;
        Ok(Self { setup, service, url })
    }

    /// Starts an agent with these further flags, and waits until the key is awake there.
    pub fn start_agent(&self, flags: &str) -> Result<Agent> {
        let name = &self.service.name;
        let flags = format!(
            "agent --service {name} --per-key --sqlite {DATABASE} --store {} {flags}",
            self.url
        );
        let agent = self.service.start_with(flags.trim_end(), |command| {
            set_credentials(command);
            self.setup.server.append_to(command);
        })?;

        // After a timeout, one more request gets the cause from the agent.
        if wait_until(PATIENCE, "an awake key", || get(agent.port, READ).is_ok()).is_err() {
            get(agent.port, READ)?;
        }
        Ok(agent)
    }

    /// Lists the folders in which agents keep the key's database and Litestream's files.
    pub fn local_folders(&self) -> Result<Vec<PathBuf>> {
        let entries = fs::read_dir(self.service.run_folder().canonicalize()?)?.flatten();
        let paths = entries.map(|entry| entry.path());
        Ok(paths.filter(|path| is_for_databases(path)).collect())
    }
}

fn is_for_databases(folder: &Path) -> bool {
    let name = folder.file_name().unwrap_or_default();
    name.to_string_lossy().starts_with("meshkit-databases-")
}
