//! Rejections that were added with feature level 5.
//!
//! This section is released: do not add, remove or reorder entries or fields.

macro_rules! level_5 {
    ($($earlier:tt)*) => { rejections! { $($earlier)*
        /// A service would be left with too few active peers in a cluster.
        ServicePeersLow {
            /// The service.
            service: ServiceId,
            /// The cluster.
            cluster: ClusterId,
            /// The number of active peers that would remain.
            left: u64,
            /// The minimum.
            needed: u64,
        } => {
            code: "active_peers_low",
            detail: format!(
                "service `{service}` would be left with {left} active peers in cluster `{cluster}`; at least {needed} have to stay"
            ),
            hint: "select fewer peers, or start others first; `--force` skips this check, and \
                   `mesh config get policy.peers_active_min` shows the rule",
            measure: (left, needed),
        }
    } };
}
