//! `mesh login`

mod browser;
mod flow;

use std::{
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use api_client::{Attempt, Context, Error, context::Credential};
use proto::v1::ListActionsResponse;
use serde::Deserialize;

use self::flow::Flow;
use crate::{
    app::App,
    failure::Failure,
    login::{Provider, Session},
    output::{Format, json, sanitize, table},
    values,
};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Arguments of `mesh login`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Sign in on another device with a code, for a machine without a browser
    #[arg(long)]
    device: bool,
    /// The provider to use, if the mesh has several
    #[arg(long, value_name = "URL", value_parser = values::trimmed())]
    issuer: Option<String>,
    /// The provider's CA certificate (PEM) [default: the system's]
    #[arg(long, value_name = "FILE", value_parser = values::input_file())]
    issuer_ca: Option<PathBuf>,
    /// File that contains the client secret, for a provider that demands one of desktop programs
    #[arg(long, value_name = "FILE", value_parser = values::input_file())]
    client_secret_file: Option<PathBuf>,
    /// Port of 127.0.0.1 for the browser's redirect [default: a free one]
    #[arg(long, value_name = "PORT", conflicts_with = "device")]
    port: Option<u16>,
    /// Print the address without opening a browser
    #[arg(long, conflicts_with = "device")]
    no_browser: bool,
}

/// The response of `GET /meshkit/login`.
#[derive(Deserialize)]
struct Offers {
    providers: Vec<Offer>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Offer {
    issuer: String,
    client_id: String,
    scopes: Vec<String>,
    #[serde(default)]
    claims: Vec<String>,
    time: Option<u64>,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let context = app.context()?;
    // A broken context must fail before the person signs in.
    api_client::Builder::from_context(&context)?;
    let no_home = || {
        Failure::usage(
            "cannot keep a login: HOME is not set",
            "set HOME to a folder of your own",
        )
    };
    let file = app.login_file(&context).ok_or_else(no_home)?;
    let (ca, client_secret) = (
        read(args.issuer_ca.as_deref())?,
        read(args.client_secret_file.as_deref())?,
    );
    if let (Some(path), Some(ca)) = (&args.issuer_ca, &ca) {
        let unusable = |why| {
            Failure::usage(
                format!("cannot use {}: {why}", path.display()),
                "name a PEM file of CAs",
            )
        };
        api_https::Client::new(Some(ca.as_bytes())).map_err(unusable)?;
    }
    let offer = choose(offers(&context).await?, args.issuer.as_deref())?;
    let provider = Provider {
        issuer: offer.issuer,
        client_id: offer.client_id,
        client_secret,
        ca,
        claims: offer.claims,
        scopes: offer.scopes,
    };
    let mut flow = Flow::new(provider, offer.time).await?;
    if !args.device {
        flow.use_browser(args.port.unwrap_or(0), !args.no_browser).await?;
    }
    let (session, rights) = flow.run(app, &file).await?;
    print_rights(app, &session, &rights)?;
    if session.refresh_token.is_none() {
        app.print_note("the provider sent no refresh token, so this login ends with its ID token")?;
    }
    if !matches!(context.credential(), Credential::None) {
        let origin = context.credential_origin();
        app.print_note(&format!(
            "commands ignore this login while a credential is set ({origin})"
        ))?;
    }
    Ok(())
}

/// Reads a text file, without the blanks around its content.
fn read(path: Option<&Path>) -> Result<Option<String>, Failure> {
    let Some(path) = path else { return Ok(None) };
    let failed = |why: String| Failure::usage(format!("cannot read {}: {why}", path.display()), "name another file");
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| failed(error.to_string()))? as u64 > FILE_BYTES_MAX {
        return Err(failed("it is larger than 1 MiB".to_owned()));
    }
    match api_input::text::decode(&bytes)
        .map_err(|error| failed(error.to_string()))?
        .trim()
    {
        "" => Err(failed("it is empty".to_owned())),
        text => Ok(Some(text.to_owned())),
    }
}

/// Returns the providers of the first node that responds.
async fn offers(context: &Context) -> Result<Vec<Offer>, Failure> {
    let https = api_https::Client::direct(context.read_ca()?.as_deref());
    let https = https.map_err(|why| Failure::usage(why, "set `ca` to the mesh's CA certificate"))?;
    let mut attempts = Vec::new();
    for endpoint in &context.endpoints().value {
        let why = match https.get(&format!("{endpoint}/meshkit/login")).await {
            Ok(body) => match serde_json::from_slice::<Offers>(&body) {
                Ok(offers) => return Ok(offers.providers),
                Err(_) => "the response is not a list of providers".to_owned(),
            },
            Err(error) => error.why,
        };
        let endpoint = endpoint.to_string();
        attempts.push(Attempt { endpoint, why });
    }
    let hint = "check the `endpoints` and `ca` of the context";
    Err(Error::cannot_connect(attempts).with_hint(hint).into())
}

fn choose(mut offers: Vec<Offer>, issuer: Option<&str>) -> Result<Offer, Failure> {
    let issuers: Vec<&str> = offers.iter().map(|offer| offer.issuer.as_str()).collect();
    let hint = format!("choose one with --issuer: {}", issuers.join(", "));
    if offers.is_empty() {
        return Err(Failure::usage(
            "cannot sign in: the mesh has no sign-on provider",
            "add an [[auth.provider]] to the nodes' configuration, or use a token or a certificate",
        ));
    }
    if let Some(issuer) = issuer {
        offers.retain(|offer| offer.issuer.trim_end_matches('/') == issuer.trim_end_matches('/'));
    }
    match (offers.pop(), offers.is_empty()) {
        (Some(offer), true) => Ok(offer),
        (Some(_), false) => Err(Failure::usage("cannot sign in: the mesh has several providers", hint)),
        (None, _) => Err(Failure::usage("cannot sign in: the mesh has no such provider", hint)),
    }
}

fn print_rights(app: &mut App<'_>, session: &Session, rights: &ListActionsResponse) -> Result<(), Failure> {
    let text = match app.format() {
        Format::Json => json::pretty(rights)?,
        Format::Jsonl => json::line(rights)?,
        Format::Yaml => json::yaml(rights)?,
        Format::Name => format!("{}\n", sanitize(&rights.principal)),
        Format::Table | Format::Wide => {
            let lines = [
                ("principal", table::Text::new(&rights.principal)),
                ("provider", table::Text::new(&session.provider.issuer)),
                ("scopes", table::Text::new(&rights.scopes.join(", "))),
            ];
            format!("Logged in.\n{}", table::fields(&lines, app.display_options()))
        }
    };
    app.print(&text)?;
    Ok(app.suggest_next("mesh auth can-i --list")?)
}
