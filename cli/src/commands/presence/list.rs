//! `mesh presence list`

use std::cell::RefCell;

use proto::v1::{ListPresenceRequest, peer::Health};

use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{Format, sanitize},
    services, values,
};

/// Arguments of `mesh presence list`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only peers that joined this service
    #[arg(long, value_name = "NAME", value_parser = values::id)]
    service: Option<String>,
    /// Only peers with this health: unknown, alive, suspect or dead
    #[arg(long, value_name = "HEALTH", value_parser = health)]
    health: Option<Health>,
    #[command(flatten)]
    page: listing::PageArgs,
}

fn health(text: &str) -> Result<Health, String> {
    match Health::from_str_name(&text.to_ascii_uppercase()) {
        Some(health) if health != Health::Unspecified => Ok(health),
        _ => Err("write unknown, alive, suspect or dead".to_owned()),
    }
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let service = services::filter(&client, args.service).await?;
    let health = args.health.unwrap_or_default().into();
    let held_back = RefCell::new(String::new());
    listing::list(app, &args.page, |limit, cursor| {
        let (client, held_back, service) = (&client, &held_back, service.clone());
        async move {
            let response = client
                .list_presence(ListPresenceRequest {
                    limit,
                    cursor,
                    health,
                    service,
                })
                .await?;
            held_back.borrow_mut().clone_from(&response.message.held_back);
            Ok(response)
        }
    })
    .await?;
    let held_back = held_back.into_inner();
    match app.format() {
        Format::Table | Format::Wide if !held_back.is_empty() => {
            Ok(app.print_line(&format!("\n{}", sanitize(&held_back)))?)
        }
        _ => Ok(()),
    }
}
