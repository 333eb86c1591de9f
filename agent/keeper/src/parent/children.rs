//! The agent as the parent of its keepers: it reaps all children, and finishes a dead keeper's job.

use std::{
    collections::BTreeSet,
    env,
    fs::File,
    io::{self, ErrorKind},
    os::fd::{AsFd as _, OwnedFd},
    sync::{Arc, LazyLock, OnceLock},
};

use parking_lot::Mutex;
use rustix::process::{Pid, WaitStatus, getpid, getppid, set_child_subreaper};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    time::{sleep, timeout},
};

use super::{foreign, link::Link, signals, spawner::Spawner};
use crate::{
    Error, Program,
    inheritance::Inheritance,
    inside::{CHECK_EVERY, KILLED, exit_code, reap, tether},
    kernel::{kill, send_signal},
    order::{Order, boot_time_ms},
    procfs::{self, INITS, Process, Tree},
    proof::ProofShare,
};

/// The unit of a process's start time in `/proc`.
const TICK_MS: u64 = 1_000 / procfs::TICKS_PER_SECOND;

/// True if the agent is the main process of a container or a systemd unit, whose other processes are killed with it.
static IS_CONTAINED: LazyLock<bool> = LazyLock::new(|| {
    let init = getppid().filter(|parent| parent.is_init()).and_then(Process::read);
    getpid().is_init()
        || init.is_some_and(|init| INITS.contains(&&*init.name))
        || env::var("SYSTEMD_EXEC_PID").is_ok_and(|id| id == getpid().to_string())
});

/// The agent's state at its start.
static INHERITANCE: OnceLock<Inheritance> = OnceLock::new();

/// The keepers that have been asked for, and whose descendants may live.
static KEEPERS: Mutex<Vec<Entry>> = Mutex::new(Vec::new());

/// `None` before the first keeper, and after its death.
static SPAWNER: Mutex<Option<Spawner>> = Mutex::new(None);

struct Entry {
    link: Arc<Link>,
    /// The keeper has not started before this time.
    start_ticks: u64,
    proof: Option<ProofShare>,
    /// The keeper's status, once it is reaped.
    status: Option<WaitStatus>,
}

impl Entry {
    /// A keeper exits by itself only after its descendants have.
    fn was_killed(&self) -> bool {
        self.status.is_some_and(WaitStatus::signaled)
    }

    /// Returns the keeper's id for as long as no other process can have that id.
    fn running_id(&self) -> Option<Pid> {
        self.link.id().filter(|_| self.status.is_none())
    }

    fn runs_on(&self, link: &Arc<Link>) -> bool {
        self.status.is_none() && Arc::ptr_eq(&self.link, link)
    }
}

/// Takes over this process's children and signals. Call it once, just before `run_agent`.
///
/// # Errors
/// `/proc` is missing or belongs to another PID namespace.
pub fn supervise() -> Result<(), Error> {
    let start = || {
        procfs::check()?;
        set_child_subreaper(Some(getpid()))?;
        INHERITANCE.get_or_init(Inheritance::read);
        signals::listen()?;
        signal(SignalKind::child())
    };
    let exits = start().map_err(|error| Error {
        detail: format!("cannot supervise a command: {error}"),
        hint: "mount /proc, as `unshare --mount-proc` does",
    })?;
    // The task begins after the agent has set up its log.
    tokio::spawn(async {
        if !*IS_CONTAINED && let Err(error) = tether::probe() {
            tracing::warn!(
                %error,
                "cannot intercept new process groups: if agent and keeper are killed together, a process that has just \
                 detached can SURVIVE BESIDE ITS SUCCESSOR; run the agent under `setpriv --no-new-privs` on Linux 5.7 or \
                 later, or as the main process of a container or a systemd unit"
            );
        }
        reap_children(exits).await;
    });
    Ok(())
}

/// Starts a keeper that reads its orders from `input`, which is the other end of the link's socket.
pub(super) async fn spawn(link: &Arc<Link>, input: OwnedFd, program: &Program) -> io::Result<()> {
    if let Some(refusal) = foreign::refusal() {
        return Err(io::Error::other(refusal.detail.as_str()));
    }
    program.send(link.socket.as_fd())?;
    if let Some(inheritance) = INHERITANCE.get() {
        Order::Inherit(*inheritance).send(link.socket.as_fd(), None)?;
    }

    while let Err(error) = ask_for_keeper(link, &input) {
        match error.kind() {
            // The spawner's queue is full, or the spawner has died and will be replaced.
            ErrorKind::WouldBlock | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => sleep(CHECK_EVERY).await,
            _ => return Err(error),
        }
    }
    drop(input);

    link.started().await
}

fn ask_for_keeper(link: &Arc<Link>, input: &OwnedFd) -> io::Result<()> {
    let start_ticks = boot_time_ms() / TICK_MS;

    // The lock keeps the keeper from being reaped before it is listed.
    let mut keepers = KEEPERS.lock();
    ensure_spawner(&mut SPAWNER.lock())?.ask_for_keeper(input.as_fd())?;
    keepers.retain(|keeper| !keeper.link.has_failed_to_start());
    keepers.push(Entry {
        link: Arc::clone(link),
        start_ticks,
        proof: None,
        status: None,
    });
    Ok(())
}

/// Learns the ids of all keepers that have become children of this process, even if no task waits for their start.
fn identify(keepers: &[Entry]) {
    for keeper in keepers.iter().filter(|keeper| keeper.link.is_starting()) {
        keeper.link.read_reports();
    }
}

fn ensure_spawner(spawner: &mut Option<Spawner>) -> io::Result<&Spawner> {
    match spawner {
        Some(running) => Ok(running),
        None => Ok(spawner.insert(Spawner::start()?)),
    }
}

/// Makes the exit proof wait for a keeper's descendants.
pub(super) fn share_proof(link: &Arc<Link>, file: &File) -> io::Result<()> {
    let mut keepers = KEEPERS.lock();
    let taken = BTreeSet::from_iter(keepers.iter().filter_map(|keeper| keeper.proof.as_ref()?.mark));
    let Some(keeper) = keepers
        .iter_mut()
        .find(|keeper| keeper.runs_on(link) && keeper.proof.is_none())
    else {
        return Ok(());
    };
    let share = keeper.proof.insert(ProofShare {
        file: file.try_clone()?,
        mark: None,
    });
    // In a container, agent and keepers always die together, and the next agent relies on the proof.
    let marked = if *IS_CONTAINED { Ok(()) } else { share.set_mark(&taken) };
    Order::Hold { mark: share.mark }
        .send(link.socket.as_fd(), Some(file.as_fd()))
        .and(marked)
}

/// Lets a keeper continue if a signal has stopped it.
pub(super) fn wake(link: &Arc<Link>) {
    let keepers = KEEPERS.lock();
    if let Some(id) = keepers
        .iter()
        .find(|keeper| keeper.runs_on(link))
        .and_then(Entry::running_id)
    {
        send_signal(id, libc::SIGCONT);
    }
}

/// Returns a keeper's id, unless it has exited.
pub(super) fn running_id(link: &Arc<Link>) -> Option<Pid> {
    KEEPERS.lock().iter().find(|keeper| keeper.runs_on(link))?.running_id()
}

/// Lists the living descendants of a keeper, each parent before its children.
pub(super) fn processes_under(link: &Arc<Link>) -> Vec<Pid> {
    let Some(keeper) = running_id(link) else {
        return Vec::new();
    };
    let tree = Tree::read_below(keeper);
    let living = tree
        .descendants(keeper)
        .into_iter()
        .filter(|process| !process.has_exited);
    living.map(|process| process.id).collect()
}

pub(super) fn send_to_all(order: Order) {
    for keeper in KEEPERS.lock().iter() {
        // A keeper that has ended needs no order.
        order.send(keeper.link.socket.as_fd(), None).ok();
    }
}

pub(super) fn running_keepers() -> Vec<Pid> {
    KEEPERS.lock().iter().filter_map(Entry::running_id).collect()
}

async fn reap_children(mut exits: Signal) {
    loop {
        let is_settled = report_exits();

        // The running keepers need its search. The pause keeps a spawner that cannot start from using a whole core.
        if SPAWNER.lock().is_none() && !KEEPERS.lock().is_empty() {
            sleep(CHECK_EVERY).await;
            ensure_spawner(&mut SPAWNER.lock()).ok();
        } else if is_settled {
            exits.recv().await;
        } else {
            timeout(CHECK_EVERY, exits.recv()).await.ok();
        }
    }
}

/// Reaps children, and reports the keepers that have ended. Returns false if a report waits for descendants.
fn report_exits() -> bool {
    let mut keepers = KEEPERS.lock();
    reap(|id, status| {
        SPAWNER.lock().take_if(|spawner| spawner.id == id);
        identify(&keepers);
        if let Some(keeper) = keepers.iter_mut().find(|keeper| keeper.running_id() == Some(id)) {
            keeper.status = Some(status);
        }
    });
    keepers.retain(|keeper| !keeper.link.has_failed_to_start());

    let killed = keepers.iter().filter(|keeper| keeper.was_killed());
    let since = killed.map(|keeper| keeper.start_ticks).min();
    let has_orphans = since.is_some_and(|since| kill_orphans(&keepers, since));
    for keeper in keepers.extract_if(.., |keeper| {
        keeper.status.is_some() && !(has_orphans && keeper.was_killed())
    }) {
        if let Some(proof) = keeper.proof {
            proof.release();
        }
        keeper.link.end(keeper.status.map_or(KILLED, exit_code));
    }
    !has_orphans
}

/// Kills the children that this process has adopted from a keeper that began at `since_ticks`. Returns false if none is left.
fn kill_orphans(keepers: &[Entry], since_ticks: u64) -> bool {
    let (tree, Some(agent)) = (Tree::read(), Process::read(getpid())) else {
        return true;
    };
    identify(keepers);
    let spawner = SPAWNER.lock().as_ref().map(|spawner| spawner.id);
    // A job of the script that has become the agent is older, or shares the agent's group.
    let orphans = Vec::from_iter(tree.children(agent.id).iter().filter(|child| {
        let is_keeper = keepers.iter().any(|keeper| keeper.running_id() == Some(child.id));
        let is_sentinel = child.command_line().contains("mesh\0sentinel\0--until-idle\0");
        let is_own = is_keeper || is_sentinel || Some(child.id) == spawner;
        !is_own && child.group != agent.group && child.start_ticks >= since_ticks
    }));
    for orphan in &orphans {
        kill(orphan.id);
    }
    !orphans.is_empty()
}
