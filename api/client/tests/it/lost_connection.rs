//! A stream whose node dies.

use std::sync::Arc;

use api_client::Transport;
use proto::v1::SaveBackupRequest;
use tokio_rustls::TlsAcceptor;

use crate::{
    http3::{builder, port},
    tls::{Authority, server},
};

#[tokio::test]
async fn stream_of_a_dead_node_reports_a_lost_connection() {
    let (authority, (tcp, _)) = (Authority::new(), port().await);
    let client = builder(&authority, &[tcp.local_addr().unwrap()]);
    let client = client.transport(Transport::H2).build().unwrap();
    let node = async {
        let acceptor = TlsAcceptor::from(Arc::new(server(&authority)));
        let socket = acceptor.accept(tcp.accept().await.unwrap().0).await.unwrap();
        let mut connection = h2::server::handshake(socket).await.unwrap();
        let (_request, mut respond) = connection.accept().await.unwrap().unwrap();
        let _body = respond.send_response(http::Response::new(()), false).unwrap();
        connection.accept().await;
    };
    // This drops the node, and its socket, once the stream is open.
    let mut stream = tokio::select! {
        () = node => panic!("the node ended early"),
        stream = client.save_backup(SaveBackupRequest::default(), None) => stream.unwrap(),
    };
    let error = stream.next().await.unwrap_err();
    assert!(
        error.retryable() && error.detail().ends_with("the connection was lost"),
        "{error}"
    );
}
