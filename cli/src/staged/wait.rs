//! Waits for the approval of a change, so that `--wait` succeeds only once the change is made.

use std::time::Duration;

use api_client::{Client, Error};
use proto::v1::{Approval, GetApprovalRequest, ListOperationsRequest, approval::Status};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{enum_label, sanitize},
    wait::WaitArgs,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until the request that `error` reports as pending is approved, and deducts that time from `wait`.
/// Returns the id of the operation that the approval has begun, or an empty string. Passes other errors on.
pub async fn until_approved(
    app: &mut App<'_>,
    client: &Client,
    wait: &mut WaitArgs,
    error: Error,
) -> Result<String, Failure> {
    let Some(Approval {
        id,
        action,
        target,
        hint,
        ..
    }) = error.approval().filter(|_| wait.wait)
    else {
        return Err(error.into());
    };
    let pending = format!("{action} {target} waits for approval as approval/{id}");
    let withdraw = format!("it can still be approved; withdraw it with `mesh approvals reject {id}`");
    app.eprint_unless_json(&sanitize(&format!("{pending}: {hint}")));
    app.set_interrupt_message("detached; the request stays pending", withdraw.clone());
    let began = Instant::now();
    let Ok(decided) = timeout(wait.timeout, decision(client, id)).await else {
        let waited = api_client::duration::format(wait.timeout);
        return Err(Failure::new(
            "deadline_exceeded",
            format!("after {waited}, {pending}"),
            withdraw,
        ));
    };
    let decided = decided?;
    wait.timeout = wait
        .timeout
        .saturating_sub(Duration::from_secs(began.elapsed().as_secs()));
    let code = match decided.status() {
        Status::Approved => return operation_begun_at(client, decided.changed_revision).await,
        Status::Rejected => "operation_cancelled",
        Status::Expired | Status::Stale | Status::PendingApproval | Status::Unspecified => "operation_failed",
    };
    let status = enum_label(decided.status().as_str_name());
    let detail = format!(
        "{action} {target} was not carried out: approval/{id} is {status}: {}",
        decided.detail
    );
    Err(Failure::new(code, detail, format!("see `mesh approvals get {id}`")))
}

async fn decision(client: &Client, id: &str) -> Result<Approval, Error> {
    loop {
        match client.get_approval(GetApprovalRequest { id: id.to_owned() }).await {
            Ok(response) if response.message.status() != Status::PendingApproval => return Ok(response.message),
            Err(error) if !error.retryable() => return Err(error),
            Ok(_) | Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// A record forgets its operation when that ends, even if it has failed. So this reads the operations themselves.
async fn operation_begun_at(client: &Client, revision: u64) -> Result<String, Failure> {
    let list = |limit, cursor| {
        client.list_operations(ListOperationsRequest {
            limit,
            cursor,
            ..Default::default()
        })
    };
    let mut begun = Vec::new();
    listing::for_each_page(list, |page| {
        begun.extend(page.items.into_iter().filter(|one| one.created_revision == revision))
    })
    .await?;
    Ok(begun.pop().unwrap_or_default().id)
}
