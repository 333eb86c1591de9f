//! `mesh keys stop`

use proto::v1::StopKeyRequest;

use super::order::{Args, Order};
use crate::{app::App, failure::Failure};

pub async fn run(app: &mut App<'_>, args: &Args) -> Result<(), Failure> {
    let client = app.client()?;
    let order = Order::prepare(&client, args, "stop", "stopped").await?;

    let mut request = StopKeyRequest {
        namespace: order.namespace.clone(),
        key_hash: order.key_hash.clone(),
        ..StopKeyRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let permitted = client.stop_key(request).await?;
    order.deliver(app, &permitted).await
}
