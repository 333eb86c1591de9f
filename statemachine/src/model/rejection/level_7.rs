//! Rejections that were added with feature level 7.

macro_rules! level_7 {
    ($($earlier:tt)*) => { rejections! { $($earlier)*
        /// A namespace cannot forget its store while peers of its service may use that store.
        StoreInUse {
            /// The namespace.
            namespace: NamespaceId,
            /// The first running peer.
            peer: PeerId,
            /// The number of running peers.
            peers: u64,
        } => {
            code: "store_in_use",
            detail: format!("cannot forget the store of namespace `{namespace}`: peer `{peer}` is running, and may use it"),
            hint: format!(
                "stop every agent of the service ({peers} now), wait until `mesh peers list` shows each as stopped or dead, \
                 and repeat this change"
            ),
            measure: (format!("{peers} running"), 0),
        }

        /// A joining process could find other keys than a live peer, in a namespace that declares no key rules.
        KeyRulesDifferFromPeer {
            /// The namespace.
            namespace: NamespaceId,
            /// The process's key rules.
            own: Vec<String>,
            /// The first such peer.
            peer: PeerId,
            /// That peer's key rules.
            keys: Vec<String>,
            /// The number of such peers.
            peers: u64,
        } => {
            code: "request_rules_differ",
            detail: format!(
                "cannot join: the process has `{}`, but live peer `{peer}` of namespace `{namespace}` has `{}`, \
                 so a key would get two owners",
                describe("--key", own),
                describe("--key", keys)
            ),
            hint: format!(
                "start the process with that peer's key rules; you may append further ones. To replace the rules, stop every \
                 peer that has them ({peers} now), and wait until `mesh peers list` shows none of them alive or suspect"
            ),
            measure: (describe("--key", own), describe("--key", keys)),
        }
    } };
}
