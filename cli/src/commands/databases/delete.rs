//! `mesh databases delete`

use agent_store::{Store, operator::Wish};

use super::{KeyArgs, Stored, Subject, confirm, key_text, no_such_key, order};
use crate::{app::App, failure::Failure};

/// Arguments of `mesh databases delete`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: KeyArgs,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(app: &mut App<'_>, args: &Args) -> Result<(), Failure> {
    let store = Store::open(&args.target.store.url)?;
    let key = &args.target.key;
    let present = Stored::read(&store, key).await?.describe();
    let present = present.ok_or_else(|| no_such_key(key))?;
    let shown_key = key_text(key);
    let question = format!("Delete the folder of {shown_key} ({present}) and its history? This cannot be undone.");
    confirm(app, args.yes, &question).await?;

    order::carry_out(app, &store, key, Wish::Deletion).await?;
    Subject::new(key, None).show(app, &format!("deleted the key {shown_key}, with its history"))
}
