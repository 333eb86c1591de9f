//! `mesh members list`

use api_client::{CallOptions, methods::ListMembers};
use proto::v1::ListMembersRequest;

use crate::{app::App, failure::Failure};

/// Lists the members. With `--consistency local` it shows one node's view, which needs no quorum.
pub async fn run(app: &mut App<'_>) -> Result<(), Failure> {
    let options = CallOptions {
        consistency: Some(app.freshness().into()),
        ..CallOptions::default()
    };
    let response = app
        .client()?
        .call::<ListMembers>(ListMembersRequest {}, options)
        .await?;
    let response = response.message;
    super::show(app, &response)
}
