use std::sync::atomic::{AtomicU32, Ordering};

use futures::{FutureExt as _, future::BoxFuture};

use super::*;
use crate::connect::{BoxStream, QuicError};

const CLOSED_TCP_PORT: u16 = 9;

/// A fake connector. TCP connects at once to any other port and never responds, and `udp` scripts the result of QUIC.
struct FakeConnector {
    udp: fn() -> BoxFuture<'static, Result<api_quic::ClientConnection, QuicError>>,
    tried: AtomicU32,
    far: Mutex<Vec<tokio::io::DuplexStream>>,
}

impl Connect for FakeConnector {
    fn connect(&self, endpoint: &Endpoint) -> BoxFuture<'static, Result<BoxStream, ConnectError>> {
        if endpoint.port() == CLOSED_TCP_PORT {
            let error = ConnectError::new(Stage::Network, &std::io::Error::other("connection refused"));
            return std::future::ready(Err(error)).boxed();
        }
        let (near, far) = tokio::io::duplex(1 << 20);
        self.far.lock().push(far);
        std::future::ready(Ok(Box::new(near) as BoxStream)).boxed()
    }

    fn connect_h3(&self, _: &Endpoint) -> Option<BoxFuture<'static, Result<api_quic::ClientConnection, QuicError>>> {
        self.tried.fetch_add(1, Ordering::Relaxed);
        Some((self.udp)())
    }
}

fn pool(
    transport: Transport,
    udp: fn() -> BoxFuture<'static, Result<api_quic::ClientConnection, QuicError>>,
) -> (Arc<FakeConnector>, Pool) {
    let fake = Arc::new(FakeConnector {
        udp,
        tried: AtomicU32::new(0),
        far: Mutex::default(),
    });
    let connector: Arc<dyn Connect> = fake.clone();
    (fake, Pool::new(connector, transport))
}

fn blocked() -> BoxFuture<'static, Result<api_quic::ClientConnection, QuicError>> {
    std::future::pending().boxed()
}

fn closed() -> BoxFuture<'static, Result<api_quic::ClientConnection, QuicError>> {
    let error = ConnectError {
        stage: Stage::Http3,
        detail: "connection refused".into(),
    };
    let why = Downgrade::Refused;
    std::future::ready(Err(QuicError { why, error })).boxed()
}

fn node(port: u16) -> Endpoint {
    format!("https://127.0.0.1:{port}")
        .parse()
        .unwrap_or_else(|error| panic!("{error}"))
}

/// Returns the time taken to get a connection, and its downgrade reason.
async fn get(pool: &Pool, port: u16) -> (Duration, Option<Downgrade>) {
    let begun = Instant::now();
    let connection = pool.get(&node(port), begun + Duration::from_secs(2)).await;
    let connection = connection.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(connection.transport(), "h2");
    (begun.elapsed(), connection.downgrade)
}

const MS: fn(u64) -> Duration = Duration::from_millis;
const TIMEOUT: Option<Downgrade> = Some(Downgrade::Timeout);

#[tokio::test(start_paused = true)]
async fn blocked_udp_is_paid_for_once() {
    let (fake, pool) = pool(Transport::Auto, blocked);
    let tried = || fake.tried.load(Ordering::Relaxed);
    assert_eq!(get(&pool, 1).await, (MS(240), TIMEOUT));
    assert_eq!((get(&pool, 1).await, tried()), ((MS(0), TIMEOUT), 1));
    // Other nodes get a shorter timeout, and a broken connection is reopened without a race.
    assert_eq!((get(&pool, 2).await, tried()), ((MS(15), TIMEOUT), 2));
    pool.forget(&node(1));
    assert_eq!((get(&pool, 1).await.1, pool.downgrades().len()), (TIMEOUT, 2));
    // Later, HTTP/3 is retried in the background.
    let before = tried();
    tokio::time::advance(FALLBACK_DURATION + MS(1)).await;
    assert_eq!(get(&pool, 1).await, (MS(0), TIMEOUT));
    tokio::time::sleep(H3_RETRY_TIMEOUT + MS(1)).await;
    assert_eq!((get(&pool, 1).await, tried()), ((MS(0), TIMEOUT), before + 1));
}

#[tokio::test(start_paused = true)]
async fn a_closed_port_costs_nothing() {
    let (_fake, pool) = pool(Transport::Auto, closed);
    let refused = Some(Downgrade::Refused);
    assert_eq!(get(&pool, 1).await, (MS(0), refused));
    // A closed port does not affect other nodes.
    assert_eq!(get(&pool, 2).await, (MS(0), refused));
    assert!(pool.downgrades().iter().all(|(_, why)| Some(*why) == refused));
}

#[tokio::test(start_paused = true)]
async fn silent_quic_connection_is_replaced_by_tcp() {
    let (fake, pool) = pool(Transport::Auto, blocked);
    get(&pool, 1).await;
    tokio::time::advance(FALLBACK_DURATION).await;
    pool.mark_quic_lost(&node(1));
    let before = fake.tried.load(Ordering::Relaxed);
    assert_eq!(get(&pool, 1).await, (MS(0), Some(Downgrade::Lost)));
    assert_eq!(fake.tried.load(Ordering::Relaxed), before);
}

#[tokio::test(start_paused = true)]
async fn explicit_transport_never_falls_back() {
    let (fake, pool_h2) = pool(Transport::H2, blocked);
    assert_eq!(get(&pool_h2, 1).await, (MS(0), None));
    assert_eq!(fake.tried.load(Ordering::Relaxed), 0);

    let (fake, pool_h3) = pool(Transport::H3, closed);
    let error = pool_h3.get(&node(1), Instant::now() + MS(2_000)).await.err();
    let error = error.map(|error| error.to_string());
    assert_eq!(error.as_deref(), Some("HTTP/3: connection refused"));
    assert!(fake.far.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn pool_of_peers_tries_quic_only_until_tcp_has_worked() {
    let (fake, _) = pool(Transport::Auto, blocked);
    let pool = Pool::preferring_tcp(fake.clone());
    let tried = || fake.tried.load(Ordering::Relaxed);
    let closed = node(CLOSED_TCP_PORT);
    let refusal = async || pool.get(&closed, Instant::now() + MS(2_000)).await.err().unwrap().stage;
    assert_eq!((refusal().await, tried()), (Stage::Network, 1));
    assert_eq!(get(&pool, 1).await, (MS(0), None));
    assert_eq!((refusal().await, tried()), (Stage::Network, 1));
}
