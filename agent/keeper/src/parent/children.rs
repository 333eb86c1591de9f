//! The agent as the parent of its keepers: it reaps all children, and finishes a dead keeper's job.

use std::{
    collections::BTreeSet,
    env,
    fs::File,
    io,
    os::fd::{AsFd as _, OwnedFd},
    sync::{Arc, LazyLock, OnceLock, Weak},
};

use parking_lot::Mutex;
use rustix::process::{Pid, WaitStatus, getpid, getppid, set_child_subreaper};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::watch,
    time::{sleep, timeout},
};

use super::{
    foreign, signals,
    spawner::{self, Spawner},
};
use crate::{
    Error,
    inheritance::Inheritance,
    inside::{CHECK_EVERY, exit_code, reap, tether},
    kernel::{kill, send_signal},
    order::{Order, Program},
    procfs::{self, INITS, Process, Tree},
    proof::ProofShare,
};

/// True if the agent is the main process of a container or a systemd unit, whose other processes are killed with it.
static IS_CONTAINED: LazyLock<bool> = LazyLock::new(|| {
    let init = getppid().filter(|parent| parent.is_init()).and_then(Process::read);
    getpid().is_init()
        || init.is_some_and(|init| INITS.contains(&&*init.name))
        || env::var("SYSTEMD_EXEC_PID").is_ok_and(|id| id == getpid().to_string())
});

/// The agent's state at its start.
static INHERITANCE: OnceLock<Inheritance> = OnceLock::new();

/// The keepers whose descendants may live.
static KEEPERS: Mutex<Vec<Entry>> = Mutex::new(Vec::new());

/// `None` before the first keeper, and after its death.
static SPAWNER: Mutex<Option<Spawner>> = Mutex::new(None);

struct Entry {
    id: Pid,
    start_ticks: u64,
    socket: Weak<OwnedFd>,
    proof: Option<ProofShare>,
    /// The keeper's status, once it is reaped.
    status: Option<WaitStatus>,
    exit: watch::Sender<Option<u8>>,
}

impl Entry {
    /// A keeper exits by itself only after its descendants have.
    fn was_killed(&self) -> bool {
        self.status.is_some_and(WaitStatus::signaled)
    }

    fn runs_on(&self, socket: &Arc<OwnedFd>) -> bool {
        self.status.is_none() && self.socket.as_ptr() == Arc::as_ptr(socket)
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

/// Starts a keeper. Returns its socket, and a receiver that gets its exit code once all its descendants have ended.
pub(crate) fn spawn(program: &Program) -> io::Result<(Arc<OwnedFd>, watch::Receiver<Option<u8>>)> {
    if let Some(refusal) = foreign::refusal() {
        return Err(io::Error::other(refusal.detail.as_str()));
    }
    let (socket, input) = spawner::socket_pair()?;
    program.send(socket.as_fd())?;
    if let Some(inheritance) = INHERITANCE.get() {
        Order::Inherit(*inheritance).send(socket.as_fd(), None)?;
    }

    // The lock keeps the keeper from being reaped before it is listed.
    let mut keepers = KEEPERS.lock();
    let id = ensure_spawner(&mut SPAWNER.lock())?.spawn_keeper(socket.as_fd(), input)?;
    let socket = Arc::new(socket);
    let (exit, receiver) = watch::channel(None);
    keepers.push(Entry {
        id,
        start_ticks: Process::read(id).map_or(0, |keeper| keeper.start_ticks),
        socket: Arc::downgrade(&socket),
        proof: None,
        status: None,
        exit,
    });
    Ok((socket, receiver))
}

fn ensure_spawner(spawner: &mut Option<Spawner>) -> io::Result<&Spawner> {
    match spawner {
        Some(running) => Ok(running),
        None => Ok(spawner.insert(Spawner::start()?)),
    }
}

/// Makes the exit proof wait for a keeper's descendants.
pub(crate) fn share_proof(socket: &Arc<OwnedFd>, file: &File) -> io::Result<()> {
    let mut keepers = KEEPERS.lock();
    let taken = BTreeSet::from_iter(keepers.iter().filter_map(|keeper| keeper.proof.as_ref()?.mark));
    let Some(keeper) = keepers
        .iter_mut()
        .find(|keeper| keeper.runs_on(socket) && keeper.proof.is_none())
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
        .send(socket.as_fd(), Some(file.as_fd()))
        .and(marked)
}

/// Lets a keeper continue if a signal has stopped it.
pub(crate) fn wake(socket: &Arc<OwnedFd>) {
    if let Some(keeper) = KEEPERS.lock().iter().find(|keeper| keeper.runs_on(socket)) {
        send_signal(keeper.id, libc::SIGCONT);
    }
}

/// Lists the living descendants of a keeper, each parent before its children.
pub(crate) fn processes_under(socket: &Arc<OwnedFd>) -> Vec<Pid> {
    let keeper = KEEPERS
        .lock()
        .iter()
        .find(|keeper| keeper.runs_on(socket))
        .map(|keeper| keeper.id);
    let Some(keeper) = keeper else { return Vec::new() };
    let tree = Tree::read_below(keeper);
    let living = tree
        .descendants(keeper)
        .into_iter()
        .filter(|process| !process.has_exited);
    living.map(|process| process.id).collect()
}

pub(super) fn send_to_all(order: Order) {
    for socket in KEEPERS.lock().iter().filter_map(|keeper| keeper.socket.upgrade()) {
        order.send(socket.as_fd(), None).ok();
    }
}

pub(super) fn running_keepers() -> Vec<Pid> {
    let keepers = KEEPERS.lock();
    let running = keepers.iter().filter(|keeper| keeper.status.is_none());
    running.map(|keeper| keeper.id).collect()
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
        if let Some(keeper) = keepers
            .iter_mut()
            .find(|keeper| keeper.id == id && keeper.status.is_none())
        {
            keeper.status = Some(status);
        }
    });
    let killed = keepers.iter().filter(|keeper| keeper.was_killed());
    let since = killed.map(|keeper| keeper.start_ticks).min();
    let has_orphans = since.is_some_and(|since| kill_orphans(&keepers, since));
    for keeper in keepers.extract_if(.., |keeper| {
        keeper.status.is_some() && !(has_orphans && keeper.was_killed())
    }) {
        if let Some(proof) = keeper.proof {
            proof.release();
        }
        keeper.exit.send_replace(keeper.status.map(exit_code));
    }
    !has_orphans
}

/// Kills the children that this process has adopted from a keeper that began at `since_ticks`. Returns false if none is left.
fn kill_orphans(keepers: &[Entry], since_ticks: u64) -> bool {
    let (tree, Some(agent)) = (Tree::read(), Process::read(getpid())) else {
        return true;
    };
    let spawner = SPAWNER.lock().as_ref().map(|spawner| spawner.id);
    // A job of the script that has become the agent is older, or shares the agent's group.
    let orphans = Vec::from_iter(tree.children(agent.id).iter().filter(|child| {
        let is_keeper = keepers
            .iter()
            .any(|keeper| keeper.id == child.id && keeper.status.is_none());
        let is_sentinel = child.command_line().contains("mesh\0sentinel\0--until-idle\0");
        let is_own = is_keeper || is_sentinel || Some(child.id) == spawner;
        !is_own && child.group != agent.group && child.start_ticks >= since_ticks
    }));
    for orphan in &orphans {
        kill(orphan.id);
    }
    !orphans.is_empty()
}
