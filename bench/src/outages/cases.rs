//! The cases: a fault of the control plane, the services that run through it, and what each of them loses.

use std::{fmt, time::Duration};

use self::{
    Limit::{NoFailure, ServedWithin, Unlimited},
    Loss::{Machines, Nothing, Process},
};

/// The services of a case share one mesh, and all faults come at the same moment.
pub(crate) struct Case {
    pub name: &'static str,
    pub(super) control_plane: ControlPlane,
    pub(super) services: &'static [Subject],
}

/// The fault of the mesh's nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ControlPlane {
    Up,
    /// Two of three nodes are killed, and start again after [`ControlPlane::watch_time`].
    Down,
    /// The active region is frozen. Automatic failover is set to 10 s.
    RegionLost,
}

impl ControlPlane {
    /// Returns the shortest time for which clients go on after the fault.
    pub fn watch_time(self) -> Duration {
        Duration::from_secs(match self {
            Self::Up => 3,
            // The longest lease has ended by then.
            Self::Down => 65,
            // The pause of the longest lease has ended by then, and its owners have taken their new tokens.
            Self::RegionLost => 85,
        })
    }
}

/// A service under agents, with one namespace.
#[derive(Clone, Copy)]
pub(super) struct Subject {
    pub lease_s: u64,
    pub ownership: &'static str,
    pub machines: usize,
    pub loss: Loss,
    pub limit: Limit,
}

/// The fault of a service.
#[derive(Clone, Copy)]
pub(super) enum Loss {
    Nothing,
    /// One server gets `SIGKILL`.
    Process,
    /// This many agents are frozen, with all their processes.
    Machines(usize),
}

/// The promise to a service's clients.
#[derive(Clone, Copy)]
pub(super) enum Limit {
    Unlimited,
    /// All keys are served again this many seconds after the fault, in the median of the rounds.
    ServedWithin(u8),
    /// No request fails in any round.
    NoFailure,
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {} s", self.ownership, self.lease_s)?;
        match self.loss {
            Nothing => Ok(()),
            Process => write!(f, ", an owner crashes"),
            Machines(lost) => write!(f, ", {lost} of {} machines lost", self.machines),
        }
    }
}

const fn exclusive(lease_s: u64, loss: Loss, limit: Limit) -> Subject {
    Subject {
        lease_s,
        ownership: "exclusive",
        machines: 2,
        loss,
        limit,
    }
}

const fn affinity(loss: Loss, limit: Limit) -> Subject {
    Subject {
        ownership: "affinity",
        ..exclusive(10, loss, limit)
    }
}

/// Returns a service with the default lease that loses some of its four machines.
const fn of_four(lost: usize, served_within_s: u8) -> Subject {
    Subject {
        machines: 4,
        ..exclusive(10, Machines(lost), ServedWithin(served_within_s))
    }
}

/// The cases of `meshkit-bench recovery`. A case `-alone` has the same limits without a long lease in the mesh.
pub(crate) const IN_ONE_REGION: [Case; 4] = [
    Case {
        name: "crash",
        control_plane: ControlPlane::Up,
        services: &[
            exclusive(3, Process, ServedWithin(1)),
            exclusive(10, Process, ServedWithin(1)),
            exclusive(60, Process, ServedWithin(1)),
            affinity(Process, ServedWithin(1)),
        ],
    },
    Case {
        name: "machines",
        control_plane: ControlPlane::Up,
        services: &[
            exclusive(3, Machines(1), ServedWithin(5)),
            of_four(1, 14),
            of_four(2, 27),
            exclusive(60, Machines(1), ServedWithin(69)),
            affinity(Machines(1), ServedWithin(14)),
        ],
    },
    Case {
        name: "machines-alone",
        control_plane: ControlPlane::Up,
        services: &[of_four(1, 14), of_four(2, 27)],
    },
    Case {
        name: "control-plane",
        control_plane: ControlPlane::Down,
        services: &[
            exclusive(3, Nothing, Unlimited),
            exclusive(10, Nothing, Unlimited),
            exclusive(60, Nothing, Unlimited),
            affinity(Nothing, NoFailure),
        ],
    },
];

/// The loss of the active region. A service's lost machines are those that ran in that region.
pub(crate) const REGION: Case = Case {
    name: "region",
    control_plane: ControlPlane::RegionLost,
    services: &[
        exclusive(3, Nothing, ServedWithin(25)),
        exclusive(10, Nothing, ServedWithin(25)),
        of_four(1, 25),
        of_four(2, 25),
        exclusive(60, Nothing, NoFailure),
        affinity(Nothing, NoFailure),
    ],
};

/// The loss of the active region, without a long lease in the mesh.
pub(crate) const REGION_ALONE: Case = Case {
    name: "region-alone",
    control_plane: ControlPlane::RegionLost,
    services: &[exclusive(10, Nothing, ServedWithin(25)), of_four(1, 25), of_four(2, 25)],
};
