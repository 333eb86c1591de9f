//! `mesh shards pause`

use proto::v1::{PauseShardRequest, shard::Status};

use super::selection::{self, Args, Transition};
use crate::{app::App, failure::Failure};

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let transition = Transition {
        done: "paused",
        from: Some(Status::Active),
        to: Status::Paused,
    };
    selection::ask!(
        app,
        args.selector.selection()?,
        args.mutation,
        transition,
        PauseShardRequest,
        pause_shard
    )
}
