//! Runs Litestream: once to restore a database, and as a daemon for each copy that a run uploads.
//!
//! The daemon acts only when it is asked to sync, and only adds pieces. ADR 0046 says why it must neither checkpoint nor
//! compact, and why its snapshots are not restored.

use std::{
    env,
    fs::{self, File},
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use api_client::{Error, Result};
use bytes::Bytes;
use futures::{TryStreamExt as _, stream};
use http::{Request, header::HOST};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use object_store::ObjectMeta;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{
    net::UnixStream,
    time::{sleep, timeout},
};

use crate::{
    address::{AUTHORITIES, authorities_file},
    errors::{damaged, on_disk, unavailable, with_disk},
    home::Scratch,
    layout,
    programs::{OUTPUT_FILE, Program, Programs},
    store::{Store, time_for},
};

/// The first release whose control socket has a sync that waits for the upload, and that the tests run.
const VERSION_MIN: [u64; 3] = [0, 5, 10];
const INSTALL: &str = "install Litestream 0.5.10 or later in a folder of PATH: https://litestream.io/install/";
const CONFIG: &str = "litestream.json";
const SOCKET: &str = "control";
const START_WITHIN: Duration = Duration::from_secs(10);
const LOOK_FOR_SOCKET_EVERY: Duration = Duration::from_millis(2);
const DOWNLOADS_AT_ONCE: usize = 16;
/// These stand for "never" where Litestream refuses 0, or reads it as its default.
const NEVER: &str = "876000h";
const ENDLESS_PAGES: u32 = 1_000_000_000;

#[derive(Clone)]
pub(crate) struct Litestream {
    path: String,
    programs: Arc<dyn Programs>,
}

impl Litestream {
    /// Finds the program, and checks its version.
    pub async fn find(programs: Arc<dyn Programs>, scratch: Scratch) -> Result<Self> {
        let folders = env::var_os("PATH").unwrap_or_default();
        let mut paths =
            env::split_paths(&folders).filter_map(|folder| std::path::absolute(folder.join("litestream")).ok());
        let path = paths
            .find(|path| path.is_file())
            .ok_or_else(|| Error::invalid("cannot find the program `litestream`", INSTALL))?;
        let litestream = Self {
            path: path.to_string_lossy().into_owned(),
            programs,
        };

        let mut program = litestream.start(&["version"], &scratch, &Value::Null).await?;
        let has_run = timeout(START_WITHIN, program.succeeded()).await.unwrap_or(false);
        let output = last_words(scratch.path());
        if !has_run || is_too_old(&output) {
            let detail = format!("cannot use {}: `litestream version` says: {output}", litestream.path);
            return Err(Error::invalid(detail, INSTALL));
        }
        Ok(litestream)
    }

    async fn start(&self, arguments: &[&str], scratch: &Scratch, config: &Value) -> Result<Box<dyn Program>> {
        // JSON is YAML, and needs no quoting rules of its own.
        let config = config.to_string();
        with_disk("write to", scratch.path(), |folder| {
            fs::create_dir_all(folder)?;
            fs::write(folder.join(CONFIG), config)
        })
        .await?;

        let mut command = vec![self.path.clone()];
        command.extend(arguments.iter().map(|word| (*word).to_owned()));
        let started = self.programs.start(&command, &trust_variables(), scratch.path());
        started.map_err(|error| unavailable(format!("cannot start Litestream: {error}"), ""))
    }

    /// Builds a database from its pieces.
    ///
    /// Litestream would fetch them one by one, and would prefer its snapshot. So it gets them in a local folder.
    pub async fn restore(&self, store: &Store, pieces: Vec<ObjectMeta>, scratch: Scratch, to: &Path) -> Result<()> {
        let replica = scratch.path().join("replica");
        let bytes = pieces.iter().map(|piece| piece.size).sum();
        with_disk("create", &replica.join(layout::local_piece(1)), |first| {
            first.parent().map_or(Ok(()), fs::create_dir_all)
        })
        .await?;
        stream::iter((1..).zip(pieces).map(Ok))
            .try_for_each_concurrent(DOWNLOADS_AT_ONCE, |(number, piece)| {
                let path = replica.join(layout::local_piece(number));
                async move { store.download(&piece, &path).await }
            })
            .await?;

        let to = to.to_string_lossy();
        let config = json!({"dbs": [{"path": to, "replica": {"type": "file", "path": replica.to_string_lossy()}}]});
        let arguments = ["restore", "-no-expand-env", "-config", CONFIG, &to];
        let mut program = self.start(&arguments, &scratch, &config).await?;
        let limit = START_WITHIN + time_for(bytes);
        let has_succeeded = timeout(limit, program.succeeded()).await;
        if has_succeeded
            .map_err(|_| unavailable(format!("Litestream has not restored the database within {limit:?}"), ""))?
        {
            return Ok(());
        }

        let why = last_words(scratch.path());
        if why.is_empty() || why.contains("no space left") {
            return Err(unavailable(
                format!("Litestream has failed to restore the database: {why}"),
                "",
            ));
        }
        Err(damaged(why))
    }

    /// Starts a daemon for these databases, each with the settings of its replica.
    pub async fn replicate(&self, databases: Vec<(PathBuf, Value)>, scratch: Scratch) -> Result<Daemon> {
        let mut entries = Vec::new();
        for (index, (path, mut replica)) in databases.into_iter().enumerate() {
            replica["sync-interval"] = NEVER.into();
            entries.push(json!({
                "path": path.to_string_lossy(),
                "meta-path": scratch.path().join(index.to_string()).to_string_lossy(),
                "replica": replica,
                "monitor-interval": "0s",
                "checkpoint-interval": "0s",
                "min-checkpoint-page-count": ENDLESS_PAGES,
                "truncate-page-n": ENDLESS_PAGES,
            }));
        }
        let config = json!({
            "dbs": entries,
            "socket": {"enabled": true, "path": SOCKET},
            "levels": [],
            "snapshot": {"interval": NEVER, "retention": NEVER},
            "retention": {"enabled": false},
            "l0-retention-check-interval": NEVER,
            "logging": {"level": "error"},
        });

        let arguments = ["replicate", "-no-expand-env", "-config", CONFIG];
        let program = self.start(&arguments, &scratch, &config).await?;
        let folder = File::open(scratch.path()).map_err(|error| on_disk("open", scratch.path(), &error))?;
        let mut daemon = Daemon {
            program,
            folder,
            scratch,
        };
        daemon.until_listening().await?;
        Ok(daemon)
    }
}

/// One `litestream replicate`. Dropping this kills it.
pub(crate) struct Daemon {
    program: Box<dyn Program>,
    folder: File,
    scratch: Scratch,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum SyncResponse {
    Synced(Position),
    Failed { error: String },
}

/// The number of a database's pieces on the local disk, and in the store.
#[derive(Deserialize)]
struct Position {
    txid: u64,
    replicated_txid: u64,
}

impl Daemon {
    /// The folder's own path may be too long for a socket's address.
    fn socket(&self) -> String {
        format!("/proc/self/fd/{}/{SOCKET}", self.folder.as_raw_fd())
    }

    async fn until_listening(&mut self) -> Result<()> {
        let socket = self.socket();
        let listening = async {
            while UnixStream::connect(&socket).await.is_err() {
                sleep(LOOK_FOR_SOCKET_EVERY).await;
            }
        };
        tokio::select! {
            Ok(()) = timeout(START_WITHIN, listening) => return Ok(()),
            _ = timeout(START_WITHIN, self.program.succeeded()) => {}
        }
        let why = last_words(self.scratch.path());
        Err(unavailable(format!("Litestream has failed to start: {why}"), ""))
    }

    /// Makes Litestream take its read lock on a database of this size, and write the first piece to the local disk.
    ///
    /// Litestream drops that lock when the deadline of the request that took it ends. So this request does not wait for
    /// the upload, because a request that waits always has a deadline.
    pub async fn open(&self, database: &Path, bytes: u64) -> std::result::Result<(), String> {
        let request = json!({"path": database.to_string_lossy()});
        self.call(&request, bytes).await.map(drop)
    }

    /// Uploads an open database's commits, which may have this size. Returns the number of its stored pieces.
    pub async fn sync(&self, database: &Path, bytes: u64) -> std::result::Result<u64, String> {
        // The caller's deadline counts. Litestream's own would be 30 s, which a large database can exceed.
        let request = json!({"path": database.to_string_lossy(), "wait": true, "timeout": 86_400});
        let Position { txid, replicated_txid } = self.call(&request, bytes).await?;
        if txid == 0 || replicated_txid < txid {
            return Err("Litestream has not uploaded all commits".to_owned());
        }
        Ok(txid)
    }

    async fn call(&self, request: &Value, bytes: u64) -> std::result::Result<Position, String> {
        let limit = time_for(bytes);
        let response = timeout(limit, self.request_sync(request)).await;
        match response.map_err(|_| format!("the upload has not ended within {limit:?}"))? {
            Ok(SyncResponse::Synced(position)) => Ok(position),
            Ok(SyncResponse::Failed { error }) => Err(error),
            Err(error) => Err(format!(
                "Litestream has ended, and the next sync starts another (its local socket: {error})"
            )),
        }
    }

    async fn request_sync(
        &self,
        body: &Value,
    ) -> std::result::Result<SyncResponse, Box<dyn std::error::Error + Send + Sync>> {
        let request = Request::post("/sync").header(HOST, "litestream");
        let request = request.body(Full::new(Bytes::from(body.to_string())))?;

        let stream = UnixStream::connect(self.socket()).await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let exchange = async move { sender.send_request(request).await?.into_body().collect().await };
        let (body, _) = tokio::join!(exchange, connection);
        Ok(serde_json::from_slice(&body?.to_bytes())?)
    }
}

/// Litestream 0.5.10 fails every call to S3 while `AWS_CA_BUNDLE` is set. Go's own variable has the wanted effect.
fn trust_variables() -> Vec<(String, String)> {
    let Some(path) = authorities_file() else {
        return Vec::new();
    };
    vec![
        (AUTHORITIES.to_owned(), String::new()),
        ("SSL_CERT_FILE".to_owned(), path.to_string_lossy().into_owned()),
    ]
}

/// Returns the line of a program's output that says why it has ended.
fn last_words(folder: &Path) -> String {
    let output = fs::read_to_string(folder.join(OUTPUT_FILE)).unwrap_or_default();
    let panic = output.lines().find(|line| line.starts_with("panic:"));
    let line = panic.or(output.trim_end().lines().next_back()).unwrap_or_default();
    line.rsplit("error=")
        .next()
        .unwrap_or(line)
        .trim_matches('"')
        .to_owned()
}

/// A build without a version passes.
fn is_too_old(version: &str) -> bool {
    let numbers = version.trim_start_matches('v').split(['.', '-', '+']);
    let numbers = Vec::from_iter(numbers.map_while(|number| number.parse::<u64>().ok()));
    !numbers.is_empty() && numbers[..] < VERSION_MIN[..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        assert!(["v0.3.13", "0.5.9", "v0.5.3-beta3"].into_iter().all(is_too_old));
        assert!(
            !["v0.5.10", "0.6.0", "v1.0.0", "(development build)"]
                .into_iter()
                .any(is_too_old)
        );
    }
}
