//! The API over every protocol, with valid, invalid and excessive input.

mod bad_input;
mod fallback;
mod generic_grpc;
mod goaway;
mod http3;
mod misspelt_names;
mod rebinding;
mod tcp_floods;
mod traces;
mod udp_relay;
mod verbs;
