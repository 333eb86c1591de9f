//! `mesh keys restart`

use proto::v1::RestartKeyRequest;

use super::order::{Args, Order};
use crate::{app::App, failure::Failure};

pub async fn run(app: &mut App<'_>, args: &Args) -> Result<(), Failure> {
    let client = app.client()?;
    let order = Order::prepare(&client, args, "restart", "restarted").await?;

    let mut request = RestartKeyRequest {
        namespace: order.namespace.clone(),
        key_hash: order.key_hash.clone(),
        ..RestartKeyRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let permitted = client.restart_key(request).await?;
    order.deliver(app, &permitted).await
}
