//! `mesh shards top`

mod frame;

use std::{io, time::Duration};

use api_client::{CallOptions, Client, Error, methods::ListShardLoads};
use jiff::Timestamp;
use proto::v1::{ListShardLoadsRequest, ListShardLoadsResponse};
use tokio::time::Instant;

use self::frame::Frame;
use crate::{
    app::App,
    failure::Failure,
    listing::{self, PAGE_MAX},
    output::{DisplayOptions, Format, sanitize},
    values,
};

/// The number of rows per table if there is no screen to fill.
const ROWS_DEFAULT: u32 = 20;
/// The size of a terminal that reports none, in columns and lines.
const SCREEN_DEFAULT: (u16, u16) = (80, 24);
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The longest wait for the leader before the screen shows that its figures are old.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);

const CURSOR_HOME: &str = "\x1b[H";
const ERASE_LINE: &str = "\x1b[2K";
const ERASE_BELOW: &str = "\x1b[J";

/// Arguments of `mesh shards top`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only this namespace and its peers [default: all]
    #[arg(value_name = "NAMESPACE", value_parser = values::id)]
    namespace: Option<String>,
    /// Show at most this many shards and peers [default: as many as fit the terminal, else 20]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(PAGE_MAX)))]
    limit: Option<u32>,
    /// The time between two refreshes
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = interval, allow_hyphen_values = true)]
    interval: Duration,
    /// Stop refreshing after this long
    #[arg(long = "for", value_name = "DURATION", value_parser = values::duration, allow_hyphen_values = true)]
    duration: Option<Duration>,
    /// Print the figures once, also on a terminal
    #[arg(long, conflicts_with_all = ["interval", "duration"])]
    once: bool,
}

fn interval(text: &str) -> Result<Duration, String> {
    match values::duration(text)? {
        interval if interval < INTERVAL_MIN => Err(format!("give at least {}ms", INTERVAL_MIN.as_millis())),
        interval => Ok(interval),
    }
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let can_redraw = app.streams.out_is_terminal && std::env::var_os("TERM").is_none_or(|term| term != "dumb");
    if can_redraw && app.format().is_table() && !args.once {
        return follow(app, &client, &args).await;
    }
    let rows = args.limit.unwrap_or(ROWS_DEFAULT);
    let loads = read(&client, &args, rows, None).await?;
    if app.format() == Format::Name {
        for item in &loads.items {
            app.print_line(&format!("shard/{}/{}", sanitize(&item.namespace), item.shard))?;
        }
        return Ok(());
    }
    let frame = Frame::new(args.namespace.as_deref(), &loads, app.streams.now);
    listing::show_response(app, &loads, "", |display| frame.render(rows as usize, display))
}

async fn read(
    client: &Client,
    args: &Args,
    limit: u32,
    timeout: Option<Duration>,
) -> Result<ListShardLoadsResponse, Error> {
    let request = ListShardLoadsRequest {
        limit,
        namespace: args.namespace.clone().unwrap_or_default(),
        heaviest_first: true,
        ..Default::default()
    };
    let options = CallOptions {
        timeout,
        // Leaves time to try another node if the leader has frozen.
        attempt_timeout: timeout.map(|timeout| timeout / 2),
        ..CallOptions::default()
    };
    Ok(client.call::<ListShardLoads>(request, options).await?.message)
}

/// Redraws the screen until Ctrl-C or the time limit. While no leader responds, it keeps the last figures and says so.
///
/// It changes no mode of the terminal, so nothing has to be restored if the process is killed.
async fn follow(app: &mut App<'_>, client: &Client, args: &Args) -> Result<(), Failure> {
    let started = Instant::now();
    let rows = || args.limit.unwrap_or(screen_size().1.into()).min(PAGE_MAX);
    let mut loads = read(client, args, rows(), None).await?;
    let (mut read_at, mut error) = (Timestamp::now(), None);
    app.set_interrupt_message("no longer watching", String::new());
    loop {
        let frame = Frame::new(args.namespace.as_deref(), &loads, read_at).with_error(error.as_ref());
        draw(app, &frame, rows() as usize)?;
        let left = args
            .duration
            .map_or(Duration::MAX, |limit| limit.saturating_sub(started.elapsed()));
        tokio::time::sleep(args.interval.min(left)).await;
        if left <= args.interval {
            return Ok(());
        }
        error = match read(client, args, rows(), Some(REFRESH_TIMEOUT.min(client.timeout()))).await {
            Ok(fresh) => {
                (loads, read_at) = (fresh, Timestamp::now());
                None
            }
            Err(error) if error.retryable() => Some(error),
            Err(error) => return Err(error.into()),
        };
    }
}

/// Returns the terminal's columns and lines. It is read for every frame, because the window may be resized.
fn screen_size() -> (u16, u16) {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok();
    size.map(|size| (size.ws_col, size.ws_row))
        .filter(|(columns, lines)| *columns > 0 && *lines > 0)
        .unwrap_or(SCREEN_DEFAULT)
}

/// Writes over the previous frame. Clearing the screen first would flicker.
fn draw(app: &mut App<'_>, frame: &Frame<'_>, rows: usize) -> io::Result<()> {
    let (columns, lines) = screen_size();
    let display = DisplayOptions {
        width: Some(columns.into()),
        ..app.display_options()
    };
    // The cursor rests on the last line.
    let text = frame.fit(rows, usize::from(lines) - 1, display);
    let text: String = text.lines().flat_map(|line| [ERASE_LINE, line, "\n"]).collect();
    app.print(&format!("{CURSOR_HOME}{text}{ERASE_BELOW}"))?;
    app.streams.flush()
}
