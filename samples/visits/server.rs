//! Counts the visits of each page in memory, and knows nothing of MeshKit. Usage: rustc server.rs && ./server PORT

use std::{
    collections::HashMap,
    env,
    error::Error,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    process,
    sync::{Arc, Mutex, PoisonError},
    thread,
};

const HEAD_BYTES_MAX: u64 = 128 * 1024;

type Visits = Mutex<HashMap<String, u64>>;

fn main() -> Result<(), Box<dyn Error>> {
    let port: u16 = env::args().nth(1).ok_or("usage: server PORT")?.parse()?;
    let visits = Arc::new(Visits::default());
    for stream in TcpListener::bind(("127.0.0.1", port))?.incoming() {
        let (stream, visits) = (stream?, Arc::clone(&visits));
        thread::spawn(move || respond(&stream, &visits));
    }
    Ok(())
}

/// Serves one request such as `GET /pages/home`. `GET /previews/home` counts nothing, so it is a read.
fn respond(mut stream: &TcpStream, visits: &Visits) -> io::Result<()> {
    let lines = BufReader::new(stream.take(HEAD_BYTES_MAX)).split(b'\n');
    let head = Vec::from_iter(lines.map_while(Result::ok).take_while(|line| line != b"\r"));
    let request = String::from_utf8_lossy(head.first().ok_or(io::ErrorKind::UnexpectedEof)?);
    let page = request.split(['/', '?', ' ']).nth(3).unwrap_or_default();
    let body = if request.starts_with("GET /previews/") {
        format!("preview of {page}, rendered by process {}\n", process::id())
    } else {
        let mut visits = visits.lock().unwrap_or_else(PoisonError::into_inner);
        let count = visits.entry(page.to_owned()).and_modify(|n| *n += 1).or_insert(1);
        format!("visit {count} of {page}, counted by process {}\n", process::id())
    };
    let length = body.len();
    let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}");
    stream.write_all(response.as_bytes())
}
