//! `mesh why`

use std::time::Duration;

use api_client::shards::key_hash;
use jiff::tz::TimeZone;
use proto::v1::ExplainKeyRequest;
use statemachine_rules::range::{format_hash, parse_hash};

use crate::{
    app::App,
    failure::Failure,
    listing,
    moment::{self, Edge},
    output::why,
    values,
};

/// Arguments of `mesh why`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The namespace's id
    #[arg(value_name = "NAMESPACE", value_parser = values::id)]
    namespace: String,
    /// The key, as text. Only its hash is sent
    #[arg(value_name = "KEY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    text: String,
    /// Take KEY as the 16 hex digits of a key's hash, as `mesh keys list` shows a secret key
    #[arg(long)]
    hash: bool,
    /// The end of the period: 03:12 in local time, 03:12Z, "yesterday 11pm", 2026-01-31T03:12:00Z, or "20m ago" [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    /// The length of the period [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    since: Option<Duration>,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let now = app.display_options().now;
    let at = args.at.map(|text| {
        moment::parse(&text, &now.to_zoned_datetime(TimeZone::system()), Edge::End).ok_or_else(|| {
            let hint =
                "write a time such as 03:12, 03:12Z, \"yesterday 11pm\", \"2026-01-31 03:12 +01:00\" or \"20m ago\"";
            Failure::usage(format!("cannot read --at: `{text}` is not a time"), hint)
        })
    });
    let hash = match (parse_hash(&args.text), args.hash) {
        (Some(hash), true) => hash,
        (None, true) => {
            let hint = "give the hash as `mesh keys list -o wide` shows it, or leave --hash out";
            return Err(Failure::usage("cannot use --hash: KEY is not 16 hex digits", hint));
        }
        (Some(_), false) => {
            app.print_note("KEY is taken as the key itself: if it is a key's hash, add --hash")?;
            key_hash(args.text.as_bytes())
        }
        (None, false) => key_hash(args.text.as_bytes()),
    };

    let request = ExplainKeyRequest {
        namespace: args.namespace,
        key: String::new(),
        key_hash: format_hash(hash),
        at: at.transpose()?.map(|at| prost_types::Timestamp {
            seconds: at.as_second(),
            nanos: at.subsec_nanosecond(),
        }),
        since: args.since.map(values::proto_duration),
    };
    let timeline = app.client()?.explain_key(request).await?.message;
    let name = format!("key/{}/{}", timeline.namespace, timeline.key_hash);
    listing::show_response(app, &timeline, &name, |display| {
        why::timeline(&args.text, &timeline, display)
    })
}
