//! `mesh shards resume`

use proto::v1::{ResumeShardRequest, shard::Status};

use super::selection::{self, Args, Transition};
use crate::{app::App, failure::Failure};

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let transition = Transition {
        done: "resumed",
        from: Some(Status::Paused),
        to: Status::Active,
    };
    selection::ask!(
        app,
        args.selector.selection()?,
        args.mutation,
        transition,
        ResumeShardRequest,
        resume_shard
    )
}
