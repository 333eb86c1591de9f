//! `mesh shards cancel-move`

use proto::v1::{CancelMoveRequest, shard::Status};

use super::selection::{self, Args, Transition};
use crate::{app::App, failure::Failure};

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let transition = Transition {
        done: "no longer moving",
        from: Some(Status::Moving),
        to: Status::Active,
    };
    selection::ask!(
        app,
        args.selector.selection()?,
        args.mutation,
        transition,
        CancelMoveRequest,
        cancel_move
    )
}
