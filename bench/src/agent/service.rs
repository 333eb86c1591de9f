//! The service behind the agents. It knows nothing of the mesh.
//!
//! `/count/KEY` adds one to a number in a file, `/large/KEY` returns 1 GiB, and any other path returns the process id.
//! It also echoes gRPC calls, and WebSocket messages at `/socket/KEY`.

use std::{
    fs, io,
    net::{TcpListener, TcpStream},
    path::PathBuf,
    sync::Mutex,
    thread,
};

use tokio::runtime::Builder;

use super::{LARGE_BYTES, grpc, http::Connection, websocket};
use crate::Result;

/// The service's port and its store.
#[derive(Debug, clap::Args)]
pub struct Options {
    port: u16,
    store: PathBuf,
}

/// Serves until the process is killed.
///
/// # Errors
/// The port is taken.
pub fn run(options: &Options) -> Result<()> {
    let (listener, counting) = (TcpListener::bind(("127.0.0.1", options.port))?, &Mutex::new(()));
    let runtime = &Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    thread::scope(|scope| {
        for stream in listener.incoming().flatten() {
            scope.spawn(move || {
                let _context = runtime.enter();
                serve(stream, options, counting)
            });
        }
    });
    Ok(())
}

/// Serves HTTP/1.1 on this thread, and leaves the other protocols to the runtime.
fn serve(stream: TcpStream, options: &Options, counting: &Mutex<()>) -> io::Result<()> {
    let mut start = [0; 3];
    stream.peek(&mut start)?;
    let mut connection = Connection::new(stream)?;
    // HTTP/2 begins with these bytes.
    if &start == b"PRI" {
        tokio::spawn(grpc::serve(into_async(connection)?));
        return Ok(());
    }
    let pid = std::process::id().to_string();
    let head_of =
        |length: u64| format!("HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\n\r\n");
    let reply = head_of(pid.len() as u64) + &pid;
    loop {
        let head = connection.read_head()?;
        connection.read_body(&head)?;
        if head.subject.starts_with("/socket/") {
            tokio::spawn(websocket::serve(into_async(connection)?));
            return Ok(());
        }
        if let Some(key) = head.subject.strip_prefix("/count/") {
            // Only this process's threads take turns, so two owners would lose updates.
            let (_turn, file) = (counting.lock(), options.store.join(key));
            fs::write(&file, (super::read_count(&file) + 1).to_string())?;
        }
        if head.subject.starts_with("/large/") {
            connection.write(&head_of(LARGE_BYTES))?;
            connection.write_zeros(LARGE_BYTES)?;
        } else {
            connection.write(&reply)?;
        }
    }
}

fn into_async(connection: Connection) -> io::Result<tokio::net::TcpStream> {
    let stream = connection.into_stream();
    stream.set_nonblocking(true)?;
    tokio::net::TcpStream::from_std(stream)
}
