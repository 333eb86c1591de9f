//! Writes each tail that this cluster keeps to a file on this node, where it can be read without a running mesh.
//!
//! The replicated state holds the original, so nothing waits for these files. The node never removes them.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::v1;
use statemachine::seed::Tail;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::machine::folders;

const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// Writes the missing files now and after every seeding. Returns when consensus has stopped.
pub async fn run(raft: raft::Handle, replication: replication::Handle, directory: PathBuf) {
    let mut reseeded = raft.watch_reseeded();
    loop {
        let (tails, mut failed) = (raft.view().tails().to_vec(), false);
        for tail in tails {
            let path = directory.join(format!("{}.jsonl", tail.id));
            if let Err(error) = write(&replication, &tail, &path).await {
                tracing::error!(path = %path.display(), %error, "cannot write the tail's file");
                failed = true;
            }
        }
        if failed {
            sleep(RETRY_AFTER).await;
        } else if reseeded.changed().await.is_err() {
            return;
        }
    }
}

/// Writes a tail unless its file exists. The file gets its name only when it is complete and synced.
async fn write(replication: &replication::Handle, tail: &Tail, path: &Path) -> io::Result<()> {
    let target = path.to_owned();
    let Some(mut file) = spawn_blocking(move || create_partial(&target)).await?? else {
        return Ok(());
    };
    let mut request = v1::ListTailRequest {
        limit: u32::MAX,
        cursor: String::new(),
        cluster: tail.cluster.to_string(),
        tail: tail.id.to_string(),
    };
    let mut written = 0;
    while written < tail.unit_count() {
        let page = replication.tail(request.clone(), Instant::now() + PAGE_TIMEOUT).await;
        let page = page
            .map_err(io::Error::other)?
            .map_err(|rejection| io::Error::other(rejection.detail()))?;
        written += page.items.len() as u64;
        if page.next_cursor.is_empty() && written < tail.unit_count() {
            return Err(io::Error::other(format!(
                "read only {written} of {} revisions",
                tail.unit_count()
            )));
        }
        request.cursor = page.next_cursor;
        file = spawn_blocking(move || append(file, &page.items)).await??;
    }
    let target = path.to_owned();
    spawn_blocking(move || finish(&file, &target)).await??;
    tracing::warn!(path = %path.display(), revisions = written, "cut tail exported; see `mesh replication tail`");
    Ok(())
}

fn partial_path(path: &Path) -> PathBuf {
    path.with_extension("partial")
}

fn create_partial(path: &Path) -> io::Result<Option<File>> {
    if path.try_exists()? {
        return Ok(None);
    }
    folders::create(&path.with_file_name(""))?;
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(partial_path(path))
        .map(Some)
}

fn append(mut file: File, entries: &[v1::TailEntry]) -> io::Result<File> {
    let lines: Result<String, _> = entries.iter().map(api_records::tail::to_line).collect();
    file.write_all(lines.map_err(io::Error::other)?.as_bytes())?;
    Ok(file)
}

fn finish(file: &File, path: &Path) -> io::Result<()> {
    file.sync_all()?;
    std::fs::rename(partial_path(path), path)?;
    File::open(path.with_file_name(""))?.sync_all()
}
