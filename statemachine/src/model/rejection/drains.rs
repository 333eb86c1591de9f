//! Rejections of drains.
//!
//! This section is released: do not add, remove or reorder entries or fields.

macro_rules! drains {
    ($($earlier:tt)*) => { rejections! { $($earlier)*
        /// A cluster would be left with too few active peers.
        ActivePeersLow {
            /// The cluster.
            cluster: ClusterId,
            /// The number of active peers that would remain.
            left: u64,
            /// The minimum.
            needed: u64,
        } => {
            code: "active_peers_low",
            detail: format!(
                "cluster `{cluster}` would be left with {left} active peers; at least {needed} have to stay"
            ),
            hint: format!(
                "select fewer peers, or bring others back first (`mesh peers list --cluster {cluster}`); `--force` \
                 skips this check, and `mesh config get policy.peers_active_min` shows the rule"
            ),
            measure: (left, needed),
        }

        /// The selector selects no peer that could be drained.
        NothingSelected {
            /// The selector.
            selector: String,
            /// The number of selected peers that are draining or drained already.
            set_aside: u64,
        } => {
            code: "nothing_selected",
            detail: match set_aside {
                0 => format!("`{selector}` selects no peer"),
                _ => format!(
                    "`{selector}` selects {set_aside} peers, and all of them are drained, draining, or about to be"
                ),
            },
            hint: "`mesh peers list -l SELECTOR` shows what a selector selects; selectors see labels only",
            measure: (0, 1),
        }

        /// More peers are selected than one operation drains.
        SelectionTooLarge {
            /// The number of selected peers.
            selected: u64,
            /// The maximum.
            limit: u64,
        } => {
            code: "selection_too_large",
            detail: format!("{selected} peers are selected; one operation drains at most {limit}"),
            hint: "select fewer, or have `limits.drain_peers` raised (`mesh config get limits.drain_peers`)",
            measure: (selected, limit),
        }

        /// Other peers are selected than were expected.
        SelectionChanged {
            /// The number of selected peers.
            selected: u64,
            /// The number of expected peers.
            expected: u64,
            /// The first peer that is in only one of the two.
            first: String,
        } => {
            code: "selection_changed",
            detail: format!(
                "{selected} peers are selected, {expected} were expected, and they are not the same: the first to \
                 differ is `{first}`"
            ),
            hint: "preview again with --dry-run, and decide again",
            measure: (selected, expected),
        }

        /// No other peer can take the shards.
        NoEligiblePeer {
            /// The peer that gives up its shards; `None` if the namespace's new spec selects no eligible peer.
            peer: Option<PeerId>,
            /// The first namespace whose shards would have nowhere to go.
            namespace: NamespaceId,
        } => {
            code: "no_eligible_peer",
            detail: match peer {
                Some(peer) => format!(
                    "nobody else can take the shards of namespace `{namespace}` that peer `{peer}` owns: the other \
                     peers that it selects are suspect, dead, cordoned or being drained, or there are none"
                ),
                None => format!(
                    "nobody could take the shards of namespace `{namespace}`: the peers that it would select are \
                     suspect, dead, cordoned or being drained, or there are none"
                ),
            },
            hint: match peer {
                None => "check the peers with `mesh presence list` and `mesh peers list -l SELECTOR`; then restore, \
                         register or uncordon a peer, or change the selector"
                    .to_owned(),
                Some(_) => format!(
                    "restore the suspect or dead peers in `mesh presence list`, or register or uncordon a \
                     peer that `mesh namespaces get {namespace}` selects; `--force` leaves the shards behind"
                ),
            },
            measure: ("nobody", "somebody"),
        }
    } };
}
