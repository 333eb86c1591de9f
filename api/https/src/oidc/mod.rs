//! OpenID Connect: discovery, the flows that obtain an ID token, and the credential that nodes accept.

pub mod credential;
mod discovery;
mod flows;
mod responses;

pub use self::{
    discovery::{DISCOVERY_PATH, Metadata, check_issuer},
    flows::{Application, CodeRequest, DeviceRequest, FlowError, OFFLINE_ACCESS, SignIn, Tokens},
};
