//! Refuses a command with a *foreign* process: one that the agent may not signal, because it runs as another user.
//!
//! Such a process could work on beside the next owner. An agent that runs as root can still end it in
//! other ways, and so no second owner exists before the refusal either.
//! If nothing can end it, its keeper never exits. The agent then keeps its lease, and no exit proof is reported.

use std::{
    collections::HashMap,
    future::pending,
    sync::OnceLock,
    time::{Duration, Instant},
};

use rustix::{
    io::Errno,
    process::{Pid, geteuid, getuid, test_kill_process},
    thread::{CapabilitySet, capabilities, no_new_privs},
};
use tokio::time::sleep;

use super::children;
use crate::{
    Error,
    inside::CHECK_EVERY,
    kernel::send_signal,
    procfs::{self, Process, Tree},
};

/// A helper of another user, such as `su postgres -c 'psql …'`, may run this long.
const HELPER_TIME_MAX: Duration = Duration::from_secs(5);
const SCAN_EVERY: Duration = Duration::from_secs(1);
const CURE: &str = "give the agent CAP_KILL (`--cap-add KILL` in Docker, `AmbientCapabilities=CAP_KILL` in systemd), \
                    or start the agent as that user, and remove su, sudo or gosu from the command";

/// The process for which the command was refused. No command starts after that.
static REFUSED: OnceLock<Refusal> = OnceLock::new();

struct Refusal {
    error: Error,
    can_be_killed: bool,
}

/// Waits until a service that has become healthy has no foreign process. Fails if one stays.
pub async fn check() -> Result<(), Error> {
    if !is_possible() {
        return Ok(());
    }

    let mut census = Census::default();
    loop {
        census.update();
        if census.foreign_since.is_empty() {
            return Ok(());
        }
        census.judge()?;
        sleep(CHECK_EVERY).await;
    }
}

/// Waits until a foreign process stays, and returns the refusal.
/// While `is_starting` holds, no request is served, and so an entrypoint's helpers may take their time.
pub async fn until_refused(is_starting: impl Fn() -> bool) -> Error {
    if !is_possible() {
        return pending().await;
    }

    let mut census = Census::default();
    loop {
        sleep(SCAN_EVERY).await;
        if is_starting() {
            continue;
        }
        census.update();
        if let Err(error) = census.judge() {
            return error;
        }
    }
}

/// Returns the reason why the command was refused, if it was.
pub fn refusal() -> Option<&'static Error> {
    REFUSED.get().map(|refusal| &refusal.error)
}

/// Returns true if the command was refused for a process that the agent cannot end in any way.
pub fn has_survivor() -> bool {
    REFUSED.get().is_some_and(|refusal| !refusal.can_be_killed)
}

/// Returns false if the agent may signal any process, or if no descendant can change its user.
fn is_possible() -> bool {
    let Ok(sets) = capabilities(None) else {
        return true;
    };
    let has_one_user = no_new_privs() == Ok(true) && !sets.permitted.contains(CapabilitySet::SETUID);
    let is_confined = has_one_user && getuid() == geteuid();
    !sets.effective.contains(CapabilitySet::KILL) && !is_confined
}

fn is_foreign(id: Pid) -> bool {
    test_kill_process(id) == Err(Errno::PERM) && Process::read(id).is_some_and(|process| !process.has_exited)
}

#[derive(Default)]
struct Census {
    /// True for each process of the machine that descends from a keeper. Only new processes have to be read.
    is_descendant: HashMap<Pid, bool>,
    foreign_since: HashMap<Pid, Instant>,
}

impl Census {
    fn update(&mut self) {
        let keepers = children::running_keepers();
        let before = std::mem::take(self);

        for id in procfs::ids() {
            let known = before.is_descendant.get(&id).copied();
            let is_descendant = known.unwrap_or_else(|| Process::read_below(id, &keepers).is_some());
            self.is_descendant.insert(id, is_descendant);

            if is_descendant && is_foreign(id) {
                let since = before.foreign_since.get(&id).copied();
                self.foreign_since.insert(id, since.unwrap_or_else(Instant::now));
            }
        }
    }

    /// Refuses the command for a foreign process that is no short helper.
    fn judge(&self) -> Result<(), Error> {
        if self.foreign_since.is_empty() {
            return Ok(());
        }

        let tree = Tree::read();
        for keeper in children::running_keepers() {
            // The keeper's other children are orphans, which the command has started.
            let children = tree.children(keeper).iter();
            let command = children.min_by_key(|child| (child.start_ticks, child.id.as_raw_pid()));
            for process in tree.descendants(keeper) {
                let Some(since) = self.foreign_since.get(&process.id) else {
                    continue;
                };
                let is_command = command.is_some_and(|command| command.id == process.id);
                if is_command || since.elapsed() >= HELPER_TIME_MAX {
                    return Err(refuse(process));
                }
            }
        }
        Ok(())
    }
}

fn refuse(process: &Process) -> Error {
    let user =
        procfs::real_user(process.id).map_or("another user".to_owned(), |user| format!("user {}", user.as_raw()));
    let detail = format!(
        "cannot supervise the command: its process {} ({}) runs as {user}, and the agent lacks CAP_KILL to signal it",
        process.id,
        process.name.escape_debug(),
    );
    // The agent returns the error only after the process has ended, which may be never.
    tracing::error!(hint = CURE, "{detail}");

    let refusal = REFUSED.get_or_init(|| Refusal {
        error: Error { detail, hint: CURE },
        can_be_killed: send_signal(process.id, 0),
    });
    refusal.error.clone()
}
