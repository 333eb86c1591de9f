//! Changes of a key's folder, which go through the key's owner.

use std::time::{Duration, SystemTime};

use agent_store::{
    KeyName, Store,
    operator::{self, Wish},
};
use api_client::Error;
use tokio::time::timeout;

use super::{fetch, key_text, scratch::Scratch};
use crate::{app::App, failure::Failure, progress::Spinner};

/// The owner looks every few seconds, then stops the key's process, and stores the result.
const TAKEN_WITHIN: Duration = Duration::from_secs(60);
const STILL_WAITING: &str = "the change waits in the store for the key's next owner";

/// Orders a change, and waits until every request sees it. Returns the last moment of the state that it has replaced.
pub async fn carry_out(app: &App<'_>, store: &Store, key: &KeyName, wish: Wish<'_>) -> Result<SystemTime, Failure> {
    let spinner = Spinner::new(app);
    spinner.show("uploading");
    let before = SystemTime::now();
    let waiting = operator::order(store, key, wish).await?;
    if !waiting.may_be_running {
        return Ok(before);
    }

    let hint = "check that an agent runs with this store: see `mesh status`";
    app.set_interrupt_message(STILL_WAITING, hint.to_owned());
    spinner.show("waiting for the key's owner to take the change");
    let taken = timeout(TAKEN_WITHIN, waiting.until_taken()).await.map_err(|_| {
        let detail = format!("no agent has taken it within {TAKEN_WITHIN:?}: {STILL_WAITING}");
        Error::deadline(detail, hint)
    })?;
    Ok(taken?)
}

/// Gives the key `to` the folder that `from` had `at` that moment. Returns the last moment of the replaced state.
pub async fn copy_folder(
    app: &App<'_>,
    store: &Store,
    from: &KeyName,
    at: Option<SystemTime>,
    to: &KeyName,
) -> Result<SystemTime, Failure> {
    let scratch = Scratch::temporary()?;
    let folder = scratch.subfolder("folder")?;
    fetch(app, store, from, at, None, &folder).await?;
    carry_out(app, store, to, Wish::Folder(&folder)).await
}

/// Points out a new key that may be mistyped. The store does not know where keys come from, so this can only be a note.
pub fn note_doubtful_key(app: &mut App<'_>, key: &KeyName) -> Result<(), Failure> {
    let key = key_text(key);
    let lower = key.to_ascii_lowercase();
    if lower != key {
        app.print_note(&format!(
            "if the service's keys come from host names, no request reaches `{key}`: put the data in as `{lower}`"
        ))?;
    }

    let is_in_host_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
    if lower.bytes().all(is_in_host_name)
        && let Some((first_label, _)) = lower.split_once('.')
        && !first_label.is_empty()
    {
        app.print_note(&format!(
            "the key is the whole text `{key}`. If the service's keys are only a part of the host name, no request \
             reaches it: put the data in under that part, such as `{first_label}`"
        ))?;
    }
    Ok(())
}
