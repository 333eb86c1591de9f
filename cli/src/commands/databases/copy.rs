//! `mesh databases copy`

use agent_store::{KeyName, Store};

use super::{KeyArgs, MomentArgs, Stored, Subject, confirm, describe, key_name, key_text, order, require_summary};
use crate::{app::App, failure::Failure};

/// Arguments of `mesh databases copy`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    source: KeyArgs,
    /// The key that gets the copy
    #[arg(value_name = "TO", value_parser = key_name)]
    to: KeyName,
    #[command(flatten)]
    moment: MomentArgs,
    /// Do not ask, even if data is replaced
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(app: &mut App<'_>, args: &Args) -> Result<(), Failure> {
    let from = key_text(&args.source.key);
    let to = key_text(&args.to);
    if args.source.key == args.to {
        return Err(Failure::usage(
            format!("cannot copy {from} to itself"),
            "name another key, or go back in time with `mesh databases restore`",
        ));
    }

    let store = Store::open(&args.source.store.url)?;
    let copied = describe(&require_summary(&store, &args.source.key, args.moment.at).await?);
    let replaced = Stored::read(&store, &args.to).await?.describe();
    if let Some(replaced) = &replaced {
        let question = format!("Replace the whole folder of {to} ({replaced}) with that of {from} ({copied})?");
        confirm(app, args.yes, &question).await?;
    }

    order::copy_folder(app, &store, &args.source.key, args.moment.at, &args.to).await?;
    let sentence = if replaced.is_some() {
        format!("replaced the folder of {to} with a copy of {from}")
    } else {
        order::note_doubtful_key(app, &args.to)?;
        format!("created the key {to} as a copy of {from}")
    };
    Subject::new(&args.to, None).show(app, &sentence)
}
