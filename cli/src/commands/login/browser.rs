//! The browser's part of the code flow: opens it, and receives its redirect on a loopback port (RFC 8252).

use std::{
    collections::BTreeMap,
    io,
    net::Ipv4Addr,
    process::{Command, Stdio},
    time::Duration,
};

use api_https::{Url, form_urlencoded, oidc::FlowError};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::timeout,
};

const PATH: &str = "/callback";
/// A request includes the cookies of every program on 127.0.0.1.
const REQUEST_BYTES_MAX: u64 = 64 * 1024;
const REQUEST_WITHIN: Duration = Duration::from_secs(10);
/// Browsers open spare connections, which stay silent.
const CONNECTIONS_MAX: usize = 32;

/// Opens `url` with the program in `BROWSER`, or else the desktop's. Does nothing on a machine that has neither.
pub fn open_browser(url: &Url) {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let desktop = match cfg!(target_os = "macos") {
        true => Some("open"),
        false => variable("DISPLAY").or(variable("WAYLAND_DISPLAY")).map(|_| "xdg-open"),
    };
    if let Some(program) = variable("BROWSER").or(desktop.map(Into::into)) {
        let mut command = Command::new(program);
        command.arg(url.as_str());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // The caller has printed the URL, so a failure needs no message. Ctrl-C must not end the browser.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        drop(command.spawn());
    }
}

/// The listener for the provider's redirect.
pub struct Callback {
    listener: TcpListener,
    /// The browser whose redirect has arrived. It gets its response once the next step is known.
    waiting: Option<TcpStream>,
    /// The redirect URI.
    pub url: Url,
}

impl Callback {
    /// Listens on a port of 127.0.0.1. Port 0 picks a free one.
    pub async fn listen(port: u16) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let url = Url::parse(&format!("http://{}{PATH}", listener.local_addr()?)).map_err(io::Error::other)?;
        Ok(Self {
            listener,
            waiting: None,
            url,
        })
    }

    /// Sends the waiting browser to `url`. Returns false if none waits.
    pub async fn send_browser_to(&mut self, url: &Url) -> bool {
        let Some(stream) = self.waiting.take() else {
            return false;
        };
        respond(stream, &format!("303 See Other\r\nlocation: {url}"), "").await;
        true
    }

    /// Shows the last page to the waiting browser.
    pub async fn close(self) {
        if let Some(stream) = self.waiting {
            respond(
                stream,
                "200 OK",
                "You can close this tab. The terminal shows the result of `mesh login`.",
            )
            .await;
        }
    }

    /// Waits for the redirect that has `state`, and returns its code. Other requests get a 400 and change nothing.
    pub async fn code(&mut self, state: &str) -> Result<String, FlowError> {
        let mut requests = JoinSet::new();
        loop {
            tokio::select! {
                accepted = self.listener.accept(), if requests.len() < CONNECTIONS_MAX => {
                    let failed = |error| FlowError::Unusable(format!("the browser cannot connect: {error}"));
                    requests.spawn(timeout(REQUEST_WITHIN, serve(accepted.map_err(failed)?.0, state.to_owned())));
                }
                Some(served) = requests.join_next() => {
                    if let Ok(Ok(Some((outcome, stream)))) = served {
                        self.waiting = Some(stream);
                        return outcome;
                    }
                }
            }
        }
    }
}

/// Reads one request. Returns the outcome of the sign-in if the request has it, and refuses it otherwise.
async fn serve(mut stream: TcpStream, state: String) -> Option<(Result<String, FlowError>, TcpStream)> {
    let mut lines = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).lines();
    let request_line = lines.next_line().await.ok()??;
    // Closing a socket with unread headers would reset the connection.
    while lines
        .next_line()
        .await
        .is_ok_and(|line| line.is_some_and(|line| !line.is_empty()))
    {}
    if let Some(outcome) = outcome_of(&request_line, &state) {
        return Some((outcome, stream));
    }
    let text = "This is not the sign-in that `mesh login` waits for. Open the address that it printed.";
    respond(stream, "400 Bad Request", text).await;
    None
}

async fn respond(mut stream: TcpStream, status: &str, text: &str) {
    let response = format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/plain; charset=utf-8\r\ncache-control: no-store\r\n\
         connection: close\r\ncontent-length: {}\r\n\r\n{text}",
        text.len()
    );
    timeout(REQUEST_WITHIN, stream.write_all(response.as_bytes()))
        .await
        .ok();
}

fn outcome_of(request_line: &str, state: &str) -> Option<Result<String, FlowError>> {
    let target = request_line.strip_prefix("GET ")?.split(' ').next()?;
    let query = target.strip_prefix(PATH)?.strip_prefix('?')?;
    let query: BTreeMap<String, String> = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
    query.get("state").filter(|given| *given == state)?;
    match query.get("error") {
        Some(code) => {
            let description = query.get("error_description").map_or("", String::as_str);
            Some(Err(FlowError::refused(code, description)))
        }
        None => query.get("code").cloned().map(Ok),
    }
}
