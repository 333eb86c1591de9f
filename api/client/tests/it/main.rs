//! Tests of the SDK against scripted nodes, over real sockets.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests")]

extern crate meshkit_api_client as api_client;

mod calls;
mod cut_leader;
mod fake;
mod fake_regions;
mod goaway;
mod heartbeat_stream;
mod http3;
mod large_mesh;
mod lost_connection;
mod regions;
mod released;
mod stuck_maps;
mod tls;
mod token_source;
