//! `mesh config list`

use api_client::watch::WatchConfig;
use proto::v1::{GetConfigRequest, WatchConfigRequest, setting::Source};

use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{Format, sanitize},
    watching::{self, ListWatch},
};

/// Arguments of `mesh config list`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only settings that were set explicitly
    #[arg(long, conflicts_with = "watch")]
    set: bool,
    #[command(flatten)]
    watch: ListWatch,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    if args.watch.watch {
        let request = WatchConfigRequest {
            snapshot: true,
            ..WatchConfigRequest::default()
        };
        return watching::follow::<WatchConfig>(app, request, &args.watch.args()).await;
    }
    let mut config = app.client()?.get_config(GetConfigRequest {}).await?.message;
    if args.set {
        config.items.retain(|setting| setting.source() == Source::Set);
    }
    let unknown = config.items.iter().filter(|setting| setting.unit == "unknown");
    let unknown: Vec<String> = unknown.map(|setting| sanitize(&setting.name).into_owned()).collect();
    if !unknown.is_empty() {
        app.streams.eprint(&format!(
            "warning: the mesh stores settings that its release does not know: {}; `mesh config get NAME` shows the effect of \
             one, `mesh config set --reset NAME` removes it",
            unknown.join(", ")
        ));
    }
    match app.format() {
        Format::Json | Format::Yaml => listing::show_record(app, &config),
        Format::Table | Format::Wide | Format::Jsonl | Format::Name => {
            // The mesh lists settings in the order they were introduced, but users look them up by name.
            config.items.sort_by(|one, other| one.name.cmp(&other.name));
            listing::write(app, &config.items)
        }
    }
}
