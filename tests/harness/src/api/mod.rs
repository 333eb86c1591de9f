//! Calls the API of a running mesh, and checks what it returns.

pub mod audit;
pub mod clients;
pub mod credentials;
pub mod heartbeats;
pub mod history;
pub mod load;
pub mod metrics;
pub mod nodes;
pub mod purging;
pub mod records;
pub mod sse;
pub mod watchers;
pub mod wire;
