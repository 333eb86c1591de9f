//! `mesh shards enable`

use proto::v1::{EnableShardRequest, shard::Status};

use super::selection::{self, Args, Transition};
use crate::{app::App, failure::Failure};

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let transition = Transition {
        done: "enabled",
        from: Some(Status::Disabled),
        to: Status::Active,
    };
    selection::ask!(
        app,
        args.selector.selection()?,
        args.mutation,
        transition,
        EnableShardRequest,
        enable_shard
    )
}
