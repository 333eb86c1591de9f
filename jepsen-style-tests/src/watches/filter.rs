//! The filters of the watchers. Each has a form for the node, and a form for the checker.

use harness::api::history::Record;
use proto::v1::{WatchRequest, audit_record::record::Record as Form};

/// The label that the writer switches between `on` and `off`.
pub(super) const LABEL: &str = "switch";

/// The peers that the writer changes.
pub(super) const PEERS: [&str; 3] = ["watched-0", "watched-1", "watched-2"];

/// The selection of a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Filter {
    /// All records.
    All,
    /// The peers whose switch is on. They enter and leave the selection.
    Selector,
    /// Operations and shards.
    Kinds,
    /// One peer. This watch is often idle, so it gets progress messages.
    Id,
}

impl Filter {
    pub(super) fn request(self) -> WatchRequest {
        let mut request = WatchRequest::default();
        match self {
            Self::All => {}
            Self::Selector => request.selector = format!("{LABEL}=on"),
            Self::Kinds => request.kinds = vec!["operation".to_owned(), "shard".to_owned()],
            Self::Id => PEERS[0].clone_into(&mut request.id),
        }
        request
    }

    /// Returns the request as the parameters of a URL.
    pub(super) fn query(self) -> String {
        let request = self.request();
        let kinds: String = request.kinds.iter().flat_map(|kind| ["&kinds=", kind]).collect();
        format!(
            "selector={}&id={}{kinds}",
            request.selector.replace('=', "%3D"),
            request.id
        )
    }

    pub(super) fn selects(self, record: &Record) -> bool {
        match (self, &record.record) {
            (Self::All, _) | (Self::Kinds, Some(Form::Operation(_) | Form::Shard(_))) => true,
            (Self::Selector, Some(Form::Peer(peer))) => peer.labels.get(LABEL).is_some_and(|value| value == "on"),
            (Self::Id, Some(Form::Peer(peer))) => peer.id == PEERS[0],
            (Self::Selector | Self::Kinds | Self::Id, _) => false,
        }
    }
}
