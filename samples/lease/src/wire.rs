//! The sample's protocol: one request line per TCP connection, then the reply `ok TEXT` or `error TEXT`.

use std::{sync::Arc, time::Duration};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::{sleep, timeout},
};

pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
const LINE_BYTES_MAX: u64 = 1024;
const CONNECTIONS_MAX: usize = 256;

pub async fn request(address: &str, line: &str) -> Result<String> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(format!("{line}\n").as_bytes()).await?;
        read_line(&mut stream).await
    };
    let reply = timeout(TIMEOUT, exchange).await??;
    Ok(reply
        .strip_prefix("ok ")
        .ok_or(reply.trim_start_matches("error "))?
        .to_owned())
}

pub async fn serve<F>(listener: TcpListener, handle: impl Fn(String) -> F + Clone + Send + 'static) -> Result<()>
where
    F: Future<Output = Result<String>> + Send,
{
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let permit = Arc::clone(&connections).acquire_owned().await?;
        let Ok((mut stream, _)) = listener.accept().await else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let handle = handle.clone();
        tokio::spawn(timeout(TIMEOUT, async move {
            let _permit = permit;
            let request = read_line(&mut stream).await?;
            let reply = match handle(request).await {
                Ok(text) => format!("ok {text}\n"),
                Err(error) => format!("error {error}\n"),
            };
            Result::Ok(stream.write_all(reply.as_bytes()).await?)
        }));
    }
}

async fn read_line(stream: &mut TcpStream) -> Result<String> {
    let mut line = String::new();
    BufReader::new(stream.take(LINE_BYTES_MAX)).read_line(&mut line).await?;
    Ok(line
        .strip_suffix('\n')
        .ok_or("the line is cut off or too long")?
        .to_owned())
}
