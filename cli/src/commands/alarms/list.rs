//! `mesh alarms list`

use proto::v1::ListAlarmsRequest;

use crate::{app::App, failure::Failure};

/// Arguments of `mesh alarms list`.
#[derive(Debug, clap::Args)]
pub struct Args {}

pub async fn run(app: &mut App<'_>, _: &Args) -> Result<(), Failure> {
    let response = app.client()?.list_alarms(ListAlarmsRequest {}).await?.message;
    super::show(app, &response)
}
