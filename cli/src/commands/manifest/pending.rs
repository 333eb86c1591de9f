//! Pending approval requests for the records of the files.

use proto::v1::{Approval, ListApprovalsRequest, approval::Status};

use super::{Plan, Step};
use crate::{app::App, failure::Failure, listing, output::sanitize};

/// Names the pending requests that would make a record differ from the files again, such as those of an earlier version.
///
/// `taken` are the steps that were sent. A dry run sends none, so it cannot tell which requests are the files' own.
pub async fn warn_of_other_requests(app: &mut App<'_>, plan: &Plan, taken: Option<&[Step]>) -> Result<(), Failure> {
    let client = app.client()?;
    let mut pending = Vec::new();
    let list = |limit, cursor| {
        client.list_approvals(ListApprovalsRequest {
            limit,
            cursor,
            status: Status::PendingApproval.into(),
            ..Default::default()
        })
    };
    listing::for_each_page(list, |page| pending.extend(page.items)).await?;

    let origin = if taken.is_some() { "is not" } else { "may not be" };
    let taken = taken.unwrap_or_default();
    for Approval { id, action, target, .. } in pending {
        let is_own = taken.iter().any(|step| step.approval.as_ref() == Some(&id));
        if plan.covers(&target) && !is_own {
            app.streams.eprint(&sanitize(&format!(
                "warning: {action} {target} also waits for approval, and {origin} from these files; \
                 if it is outdated, run `mesh approvals reject {id}`"
            )));
        }
    }
    Ok(())
}
