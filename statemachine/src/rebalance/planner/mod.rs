//! Chooses the moves of a rebalance plan. The same mesh, loads and request always give the same plan.
//!
//! `input` turns the mesh and its policies into numbers, `search` finds the moves, and `output` names them.
//! Limits on concurrent moves play no part here: they change the speed of a plan, not its content.

mod gather;
mod input;
mod output;
mod peer_index;
mod request;
mod search;

pub(super) use self::{gather::gather, output::exclusion_guardrail};
pub use self::{
    output::peer_share,
    request::{Goal, PlanRequest},
};
use crate::{MeshState, load::Loads, record::PlanBody};

/// Returns the moves that bring due peers into their band, or that fill newcomers.
///
/// Each shard moves at most once, and no prefix of the moves leaves a pool less balanced than it is now.
/// A shard that is already moving counts for its target. A due peer that stays outside its band gets a guardrail.
#[must_use]
pub fn plan(mesh: &MeshState, loads: &Loads, request: &PlanRequest) -> PlanBody {
    let input = input::Input::read(mesh, loads, request);
    output::body(&input, &search::solve(&input.problem, PlanBody::NOT_MOVED_MAX))
}
