//! Read consistency.

/// The consistency of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Consistency {
    /// The server's default: linearizable.
    #[default]
    Default,
    /// The response includes every write that was acknowledged before the read began. Needs a quorum.
    Linearizable,
    /// The contacted node's applied state. Needs no quorum, and may be stale.
    Local,
}

impl Consistency {
    /// Returns the value of the `mesh-consistency` header.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Default | Self::Linearizable => "linearizable",
            Self::Local => "local",
        }
    }
}
