//! `mesh shards pause`

use proto::v1::{PauseShardRequest, shard::Status};

use super::which::{self, Transition, Args};
use crate::{app::App, failure::Failure};

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let transition = Transition {
        done: "paused",
        from: Some(Status::Active),
        to: Status::Paused,
    };
    which::ask!(
        app,
        args.which.selection()?,
        args.mutation,
        transition,
        PauseShardRequest,
        pause_shard
    )
}
