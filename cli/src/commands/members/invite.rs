//! `mesh members invite`

use std::{
    fs::OpenOptions,
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use api_client::methods::InviteMember;
use proto::v1::{Invitation, InviteMemberRequest};

use crate::{
    app::App,
    change::ChangeArgs,
    destination::{Content, Destination, is_pipe},
    failure::Failure,
    output::{Format, json, sanitize, time},
};

/// Arguments of `mesh members invite`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The new node's number [default: the lowest that was never used]
    #[arg(value_name = "NODE", value_parser = super::number())]
    node: Option<u64>,
    /// Invite a read-only node, which serves routers and is never promoted
    #[arg(long)]
    read_only: bool,
    /// Lifetime of the token
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = crate::values::duration, allow_hyphen_values = true)]
    ttl: Duration,
    /// Write the token to this new file, readable only by you, instead of printing it; `-` is standard output
    #[arg(long, value_name = "FILE", value_parser = crate::values::path())]
    out: Option<PathBuf>,
    #[command(flatten)]
    change: ChangeArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    // Open the file before inviting, because a token that cannot be written is lost.
    let path = args.out.as_deref().filter(|_| !args.change.dry_run);
    let pipe = match path.filter(|path| is_pipe(path)) {
        Some(path) => Some(Destination::open(app, path, false, Content::Text).await?),
        None => None,
    };
    let path = path.filter(|_| pipe.is_none());
    let file = path.map(create_token_file).transpose()?;
    let request = InviteMemberRequest {
        id: args.node.unwrap_or(0),
        ttl_ms: u64::try_from(args.ttl.as_millis()).unwrap_or(u64::MAX),
        read_only: args.read_only,
        reason: args.change.reason.clone(),
        ticket: args.change.ticket.clone(),
    };
    let options = args.change.options();
    let invitation = match app.client()?.call::<InviteMember>(request, options).await {
        Ok(response) => response.message,
        Err(error) => {
            if let Some(path) = path {
                // The file is still empty.
                drop(std::fs::remove_file(path));
            }
            return Err(error.into());
        }
    };
    if args.change.dry_run && matches!(app.format(), Format::Table | Format::Wide) {
        let line = format!(
            "node/{} would be invited (dry run, nothing was changed)",
            invitation.node
        );
        return Ok(app.print_line(&line)?);
    }
    if let Some(mut pipe) = pipe {
        pipe.write(app, format!("{}\n", invitation.token).as_bytes())?;
        pipe.finish(app)?;
        return show_without_token(app, invitation, "the pipe");
    }
    let Some((mut file, path)) = file.zip(path) else {
        return show(app, &invitation);
    };
    let done = writeln!(file, "{}", invitation.token).and_then(|()| file.sync_all());
    done.map_err(|error| write_failure(path, &error))?;
    show_without_token(app, invitation, &path.display().to_string())
}

/// Prints the invitation without its token, which is only in the file.
fn show_without_token(app: &mut App<'_>, invitation: Invitation, place: &str) -> Result<(), Failure> {
    match app.format() {
        Format::Table | Format::Wide => {
            let until = time::rfc3339(invitation.expires_at.as_ref());
            let line = format!(
                "node/{} invited until {until}; its token is in {}",
                invitation.node,
                sanitize(place)
            );
            Ok(app.print_line(&line)?)
        }
        Format::Json | Format::Yaml | Format::Jsonl | Format::Name => {
            let shown = Invitation {
                token: String::new(),
                ..invitation
            };
            show(app, &shown)
        }
    }
}

/// Prints the token alone in table formats, so that it can be piped. Other formats get the whole response.
fn show(app: &mut App<'_>, invitation: &Invitation) -> Result<(), Failure> {
    let text = match app.format() {
        Format::Json => json::pretty(invitation)?,
        Format::Jsonl => json::line(invitation)?,
        Format::Yaml => json::yaml(invitation)?,
        Format::Name => format!("node/{}\n", invitation.node),
        Format::Table | Format::Wide => {
            let until = time::rfc3339(invitation.expires_at.as_ref());
            app.eprint_if_terminal(&format!(
                "node {} is invited until {until}; this token is shown only once",
                invitation.node
            ));
            format!("{}\n", sanitize(&invitation.token))
        }
    };
    Ok(app.print(&text)?)
}

fn create_token_file(path: &Path) -> Result<std::fs::File, Failure> {
    let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    opened.map_err(|error| write_failure(path, &error))
}

fn write_failure(path: &Path, error: &std::io::Error) -> Failure {
    let shown = path.display();
    match error.kind() {
        std::io::ErrorKind::AlreadyExists => Failure::new(
            "already_exists",
            format!("{shown} already exists"),
            "name another file, or remove this one if no invited node still needs it",
        ),
        _ => Failure::usage(
            format!("cannot write {shown}: {error}"),
            "name a file in a directory that you may write to",
        ),
    }
}
