//! Location-aware rendezvous hashing: owners are in a preferred region, and a shard's holders are in different zones.

use super::{Member, Rendezvous, Strategy};

/// Weighted rendezvous with a preferred region for owners, and with holders spread over zones. Both goals are best
/// effort if the region has no member, or if there are fewer zones than holders.
#[derive(Debug, Clone)]
pub struct Locality {
    order: Rendezvous,
    /// For each member, true if it is in the preferred region.
    preferred: Vec<bool>,
    /// For each member, a number that identifies its region and zone.
    zones: Vec<usize>,
}

impl Locality {
    /// Creates the strategy for members ordered by id. Owners are placed in `region`, or anywhere if it is empty.
    #[must_use]
    pub fn new(members: &[Member], region: &str) -> Self {
        let place = |member: &Member| (member.region.clone(), member.zone.clone());
        let mut places: Vec<_> = members.iter().map(place).collect();
        places.sort_unstable();
        places.dedup();
        let in_region = |member: &Member| region.is_empty() || member.region == region;
        let any_in_region = members.iter().any(in_region);
        Self {
            order: Rendezvous::new(members),
            preferred: members
                .iter()
                .map(|member| !any_in_region || in_region(member))
                .collect(),
            zones: members
                .iter()
                .map(|member| places.partition_point(|other| *other < place(member)))
                .collect(),
        }
    }
}

impl Strategy for Locality {
    const SLACK_PERCENT: u64 = Rendezvous::SLACK_PERCENT;

    fn distance(&self, shard: u64, member: usize) -> u64 {
        self.order.distance(shard, member)
    }

    fn members(&self) -> usize {
        self.order.members()
    }

    fn owns(&self, member: usize) -> bool {
        self.preferred[member]
    }

    fn conflict(&self, one: usize, other: usize) -> bool {
        self.zones[one] == self.zones[other]
    }
}
