//! The file of `--shards-file`, which lists the shards that have started.

use std::{collections::BTreeMap, path::PathBuf};

use api_client::{Error, peer::Shard, shards::Token};
use api_input::file::ReplaceOptions;
use parking_lot::Mutex;
use serde_json::json;

use super::hooks::describe_owned;

pub(super) struct ShardsFile {
    path: Option<PathBuf>,
    /// Locked during each write, so that an older list never replaces a newer one.
    listed: Mutex<BTreeMap<Shard, Token>>,
}

impl ShardsFile {
    /// Writes an empty list. Without a path, no method does anything.
    pub fn create(path: Option<PathBuf>) -> api_client::Result<Self> {
        let file = Self {
            path,
            listed: Mutex::default(),
        };
        let written = file.replace(&[], &[]);
        written.map_err(|why| Error::invalid(why, "give --shards-file a path in a writable folder"))?;
        Ok(file)
    }

    /// Removes some shards and adds others, in one atomic write.
    pub fn replace(&self, stopped: &[(Shard, Token)], started: &[(Shard, Token)]) -> Result<(), String> {
        let Some(path) = &self.path else { return Ok(()) };
        let mut listed = self.listed.lock();
        for (shard, _) in stopped {
            listed.remove(shard);
        }
        listed.extend(started.iter().cloned());

        let shards = Vec::from_iter(listed.iter().map(|(shard, token)| describe_owned(shard, *token)));
        let content = json!({ "shards": shards }).to_string();
        let draft = path.with_added_extension("draft");
        api_input::file::replace(path, &draft, content.as_bytes(), ReplaceOptions::UNSYNCED)
            .map_err(|error| format!("cannot write {}: {error}", path.display()))
    }
}
