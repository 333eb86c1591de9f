//! The steps of a scheduled backup, which a host's timer and the Helm chart share.

use std::fs::{self, File};
use std::io;
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Duration;

use api_input::encrypted;

use crate::commands::mesh;
use crate::machine::backup_folder::BackupFolder;
use crate::machine::clock;

/// The longest time that `mesh` may take for one step.
const MESH_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Keeps `mesh` from using the context of a person who runs the job by hand.
pub const NO_CONTEXT: &str = "--context=/dev/null";

/// Saves backups and archives the audit trail, by running `mesh`.
pub struct BackupJob<'a> {
    pub folder: BackupFolder<'a>,
    /// The flags with which `mesh` reaches the cluster.
    pub connection: Vec<String>,
    /// The public keys to which all files are encrypted. Without any, they are plain.
    pub recipients: &'a [String],
    /// The number of backups to keep.
    pub keep: NonZeroUsize,
}

impl BackupJob<'_> {
    /// Saves, verifies and encrypts a backup, and deletes the oldest ones. Returns its name.
    pub async fn save(&self) -> io::Result<String> {
        let time = api_records::time(clock::wall().as_secs() * 1000).to_string();
        let mut name = format!("{}.backup", time.replace(['-', ':'], ""));

        if self.recipients.is_empty() {
            self.download(&self.folder.unverified()).await?;
        } else {
            // The plain file stays out of the folder, which others copy.
            let scratch = tempfile::tempdir()?;
            let plain = scratch.path().join("plain");
            self.download(&plain).await?;
            self.encrypt(&plain)?;
            name.push_str(".age");
        }

        self.folder.rotate(&name, self.keep)?;
        Ok(name)
    }

    /// Adds the new audit records to the archive, and then lets the mesh delete the old ones. Returns a summary.
    pub async fn archive(&self) -> io::Result<String> {
        let folder = self.folder.archive().display().to_string();
        let keys: Vec<String> = self
            .recipients
            .iter()
            .map(|key| format!("--encrypt-to={key}"))
            .collect();

        // A passive cluster serves only local reads. It keeps an archive too, in case it takes over.
        let mut arguments = vec!["audit", "archive", &folder, "--compact", "--consistency=local"];
        arguments.extend(keys.iter().map(String::as_str));
        let summary = self.run_mesh(arguments).await?;

        self.folder.mark_archived()?;
        Ok(summary.trim_end().to_owned())
    }

    /// Removes the file that a failed attempt may have left.
    pub fn discard_unverified(&self) {
        // Usually there is none. If one cannot be removed, writing the next one reports the reason.
        fs::remove_file(self.folder.unverified()).ok();
    }

    /// Saves a backup into `file`, and verifies it.
    async fn download(&self, file: &Path) -> io::Result<()> {
        let file = file.display().to_string();
        self.run_mesh(vec!["backup", "save", &file, "--force", "--reason=scheduled"])
            .await?;

        let verify = ["backup", "verify", &file, NO_CONTEXT];
        mesh::run(&verify, MESH_TIMEOUT).await.map_err(io::Error::other)?;
        Ok(())
    }

    fn encrypt(&self, plain: &Path) -> io::Result<()> {
        let mut content = encrypted::encrypt(File::open(plain)?, self.recipients)?;
        let target = self.folder.unverified();

        let written = File::create(&target).and_then(|mut file| {
            io::copy(&mut content, &mut file)?;
            file.sync_all()
        });
        written.map_err(|error| io::Error::new(error.kind(), format!("cannot write {}: {error}", target.display())))
    }

    async fn run_mesh<'b>(&'b self, mut arguments: Vec<&'b str>) -> io::Result<String> {
        arguments.extend(self.connection.iter().map(String::as_str));
        mesh::run(&arguments, MESH_TIMEOUT).await.map_err(io::Error::other)
    }
}
