//! Confines a command with Landlock, which needs no privileges (`landlock(7)`).
//!
//! Landlock can only allow, and a rule for a folder covers all that is below it. So a folder that leads to a hidden path
//! gets no rule. Such a folder is *frozen*: each entry that it has at the command's start gets a rule of its own, and the
//! command can neither add nor remove an entry. A hidden file that is created or replaced later has no rule either.
//!
//! Landlock also denies tracing a process outside the command, which includes reading its `environ`, `mem` and `fd` in
//! `/proc`. The keeper is outside, so its command cannot reach it. A confined command cannot mount anything.

mod boundary;
mod stand_ins;

use std::{env, fs, io, path::PathBuf, process::Command};

use landlock::{
    ABI, Access as _, AccessFs, BitFlags, CompatLevel, Compatible as _, PathBeneath, PathFd, Ruleset, RulesetAttr as _,
    RulesetCreated, RulesetCreatedAttr as _, Scope,
};
use rustix::thread::CapabilitySet;
use serde::{Deserialize, Serialize};

use self::boundary::{Boundary, ENTRIES_MAX, resolve};
use crate::{Error, kernel};

/// Each entry of a frozen folder adds some microseconds to each start. This many are worth a warning.
const MANY_ENTRIES: usize = 1_000;
/// These let root read the environment and the memory of other processes, in spite of Landlock.
const BYPASSING_CAPABILITIES: CapabilitySet = CapabilitySet::SYS_ADMIN
    .union(CapabilitySet::PERFMON)
    .union(CapabilitySet::BPF)
    .union(CapabilitySet::SYS_MODULE)
    .union(CapabilitySet::SYS_RAWIO);

/// The limits of a command. Besides these, it can neither signal nor trace a process that does not descend from it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Confinement {
    /// The files and folders that the command may not read or change. They need not exist yet.
    pub hidden: Vec<PathBuf>,
    /// The folders that the command may use, even if they lie below hidden ones.
    pub own: Vec<PathBuf>,
}

/// Checks that this kernel can confine a command, and logs the protections that it lacks.
///
/// # Errors
/// The kernel has no Landlock, or only the first version, under which no file can move to another folder.
pub fn check_confinement() -> Result<(), Error> {
    let strict = || Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    let has = |access: AccessFs| strict().handle_access(access).and_then(Ruleset::create).is_ok();

    if !has(AccessFs::Refer) {
        let reason = match has(AccessFs::ReadFile) {
            true => "the kernel's Landlock is too old",
            false => "the kernel has no Landlock, or a seccomp filter forbids it",
        };
        return Err(Error {
            detail: format!("cannot confine the command: {reason}"),
            hint: "use Linux 5.19 or later with `landlock` in /sys/kernel/security/lsm, or give the agent \
                   `--allow unconfined` if the command may read the agent's secrets and all stored data",
        });
    }

    if !has(AccessFs::Truncate) {
        tracing::warn!("a confined command can truncate files that it cannot open: Linux 6.2 prevents that");
    }
    if strict().scope(Scope::Signal).is_err() {
        tracing::warn!("a confined command can signal the other processes of its user: Linux 6.12 prevents that");
    }
    Ok(())
}

impl Confinement {
    /// Logs the ways in which the hidden paths will hinder a command. Call it once, at the agent's start.
    pub fn log_side_effects(&self) {
        let boundary = Boundary::new(&self.hidden);
        let cure = "keep the agent's credentials, --state-dir and a file:// store in folders of their own, elsewhere";

        if let Some(folder) = working_folder()
            && let Some(hidden) = boundary.cause_of_limit(&folder)
        {
            let limit = match boundary.is_frozen(&folder) {
                true => "create or remove anything directly in",
                false => "use",
            };
            tracing::warn!(folder = ?folder, hidden = ?hidden, hint = cure, "the command cannot {limit} its working folder");
        }

        for (variable, value) in stand_ins::prepare(&boundary) {
            tracing::info!(
                variable,
                ?value,
                "the command gets a stand-in for a folder that leads to a hidden path"
            );
        }

        for folder in boundary.frozen() {
            let entries = fs::read_dir(folder).map_or(0, |entries| entries.take(ENTRIES_MAX).count());
            if entries >= MANY_ENTRIES {
                tracing::warn!(
                    ?folder,
                    entries,
                    hint = cure,
                    "a large folder leads to a hidden path, which slows each start"
                );
            }
        }
    }

    /// Makes a command start confined. The rules reflect the folders as they are now.
    pub(crate) fn apply_to(&self, command: &mut Command) -> io::Result<()> {
        let boundary = Boundary::new(&self.hidden);

        // A new stand-in must exist before the rules are made.
        command.envs(stand_ins::prepare(&boundary));

        let ruleset = self.ruleset(&boundary);
        let ruleset = ruleset.map_err(|error| io::Error::other(format!("cannot confine it: {error}")))?;
        kernel::confine_before_exec(command, ruleset, BYPASSING_CAPABILITIES);
        Ok(())
    }

    /// The library leaves out the rights that the kernel does not know, and those that a file cannot have.
    fn ruleset(&self, boundary: &Boundary) -> io::Result<RulesetCreated> {
        let all = AccessFs::from_all(ABI::V3) | AccessFs::ResolveUnix;
        let create = || Ruleset::default().handle_access(all)?.scope(Scope::Signal)?.create();
        let mut ruleset = create().map_err(io::Error::other)?;

        for folder in &self.own {
            let rule = PathBeneath::new(PathFd::new(folder).map_err(io::Error::other)?, all);
            (&mut ruleset).add_rule(rule).map_err(io::Error::other)?;
        }

        // An entry whose rule fails is only denied. That happens to a file of the kernel, or to a broken mount.
        boundary.for_each_open_entry(|entry| drop((&mut ruleset).add_rule(PathBeneath::new(entry, all))))?;

        let working_folder = working_folder();
        let own = Vec::from_iter(self.own.iter().map(|folder| resolve(folder, |_| {})));
        for folder in boundary.frozen() {
            // These rights pass to all that is below, and reveal nothing of a hidden file's content.
            let mut rights = BitFlags::<AccessFs>::EMPTY;

            // The names in a hidden folder are secret too. But Python must list its working folder to import from it.
            if !boundary.leads_to_hidden_folder(folder) || working_folder.as_deref() == Some(folder) {
                rights |= AccessFs::ReadDir;
            }
            // A database that restarts makes a new socket in `/run`. The neighbours' sockets lie beside the own folders.
            if !own.iter().any(|own| own.starts_with(folder)) {
                rights |= AccessFs::ResolveUnix;
            }

            if !rights.is_empty()
                && let Ok(folder) = PathFd::new(folder)
            {
                (&mut ruleset)
                    .add_rule(PathBeneath::new(folder, rights))
                    .map_err(io::Error::other)?;
            }
        }
        Ok(ruleset)
    }
}

/// Returns `None` for the root folder, in which a service runs if its operator has chosen none.
fn working_folder() -> Option<PathBuf> {
    env::current_dir().ok().filter(|folder| folder.parent().is_some())
}
