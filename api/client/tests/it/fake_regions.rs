//! Two fake clusters of one node each, which send routing tables.

use proto::v1::{Routing, routing};

use crate::fake::{Fake, Reply};

/// The clusters `us-east` and `eu-west`, with their endpoints.
pub struct Regions {
    pub east: Fake,
    pub west: Fake,
    pub east_at: String,
    pub west_at: String,
}

impl Regions {
    /// Starts both, with `us-east` active at epoch 1.
    pub async fn start() -> Self {
        let (east, west) = (Fake::default(), Fake::default());
        for node in [&east, &west] {
            node.says("CanI", [Reply::ok(&())]).says("GetStatus", [Reply::ok(&())]);
        }
        let regions = Self {
            east_at: format!("http://{}", east.serve().await),
            west_at: format!("http://{}", west.serve().await),
            east,
            west,
        };
        regions.east_believes("us-east", 1, 0);
        regions.west_believes("us-east", 1, 0);
        regions
    }

    pub fn east_believes(&self, active: &str, epoch: u64, turn: u32) {
        self.east.routes(Some(self.routing("us-east", active, epoch, turn)));
    }

    pub fn west_believes(&self, active: &str, epoch: u64, turn: u32) {
        self.west.routes(Some(self.routing("eu-west", active, epoch, turn)));
    }

    fn routing(&self, own: &str, active: &str, epoch: u64, turn: u32) -> Routing {
        let cluster = |id: &str, endpoint: &str| routing::Cluster {
            id: id.into(),
            endpoints: vec![endpoint.into()],
        };
        Routing {
            version: epoch * 100 + u64::from(turn),
            root: "root".into(),
            epoch,
            turn,
            active: active.into(),
            clusters: vec![cluster("us-east", &self.east_at), cluster("eu-west", &self.west_at)],
            answered_by: own.into(),
            ..Routing::default()
        }
    }
}
