//! The API over every protocol, with valid, invalid and excessive input.

mod bad_input;
mod beside_services;
mod fallback;
mod generic_grpc;
mod goaway;
mod http3;
mod misspelt_names;
mod rebinding;
mod tcp_floods;
mod tcp_relay;
mod traces;
mod udp_relay;
mod verbs;

/// The default of `presence.suspect_after`. A flood that held up a client for so long would make healthy peers suspect.
const SUSPECT_AFTER: std::time::Duration = std::time::Duration::from_secs(5);
