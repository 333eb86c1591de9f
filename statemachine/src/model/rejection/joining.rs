//! Rejections about joining and leaving, added with feature level 3.
//!
//! This section is released: do not add, remove or reorder entries or fields.

macro_rules! joining {
    ($($earlier:tt)*) => { rejections! { $($earlier)*
        /// No namespace belongs to the service.
        ServiceUnknown {
            /// The service.
            service: ServiceId,
        } => {
            code: "service_unknown",
            detail: format!("cannot join service `{service}`: no namespace belongs to it"),
            hint: format!("check the name, or run `mesh namespaces create {service} --shards 64 --service {service}`"),
            measure: ("0 namespaces", "at least 1"),
        }

        /// Another process may hold a lease under the name.
        NameInUse {
            /// The name.
            peer: PeerId,
        } => {
            code: "name_in_use",
            detail: format!("cannot join as `{peer}`: another process holds the name"),
            hint: "give each process its own name and endpoint; after a crash, wait until the old lease has expired",
            measure: ("in use", "left or expired"),
        }

        /// The service has as many peers as `join.peers_max` allows.
        JoinLimit {
            /// The service.
            service: ServiceId,
            /// Its number of peers.
            measured: u64,
            /// The setting.
            limit: u64,
        } => {
            code: "join_limit",
            detail: format!("cannot join service `{service}`: it has {measured} peers, and the limit is {limit}"),
            hint: "stop some of its processes, or raise the setting `join.peers_max`",
            measure: (measured, limit),
        }

        /// The caller's secret is not the peer's current one.
        SecretInvalid {
            /// The peer.
            peer: PeerId,
        } => {
            code: "unauthenticated",
            detail: format!("cannot act as peer `{peer}`: the secret is no longer valid"),
            hint: "stop serving all shards, then join again",
            measure: ("", ""),
        }
    } };
}
