//! Runs `./check changed --list` and the checksums of inputs in a small repository with the real scripts and lists.

use std::{fs, process::Command};

use tempfile::TempDir;

use super::tree::Tree;

const PAGE: &str = "docs/concepts/shards.md";
const AGENT: &str = "agent/src/options.rs";
const RAFT: &str = "raft/src/lib.rs";

/// A repository whose branch has just left its upstream branch.
struct Repository(TempDir);

impl Repository {
    fn new() -> Self {
        let repository = Self(tempfile::tempdir().unwrap());
        let root = Tree::load().root().display().to_string();
        repository.shell(&format!(
            "mkdir scripts && cp -r '{root}/scripts/check' scripts && cp '{root}/check' ."
        ));
        for path in [PAGE, AGENT, RAFT] {
            repository.edit(path);
        }

        repository.shell("git init -q -b main");
        repository.commit();
        repository.shell("git checkout -q -b work --track main");
        repository
    }

    fn shell(&self, script: &str) -> String {
        let mut command = Command::new("bash");
        command
            .args(["-euo", "pipefail", "-c", script])
            .current_dir(self.0.path());
        // Neither the developer's settings of git nor those of a running ./check apply.
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap());

        let output = command.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    fn edit(&self, path: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let text = fs::read_to_string(&path).unwrap_or_default();
        fs::write(path, text + "A line.\n").unwrap();
    }

    fn commit(&self) {
        self.shell("git add --all && git -c user.name=test -c user.email=test@example.com commit -q -m Change");
    }

    fn changed(&self, since: &str) -> Vec<String> {
        let listing = self.shell(&format!("./check changed --list {since}"));
        listing.lines().map(str::to_owned).collect()
    }

    fn has_changed(&self, step: &str) -> bool {
        self.changed("").iter().any(|name| name == step)
    }

    /// Returns the file in which a pass of the campaign would be recorded. Its name has the seed.
    fn pass_of_campaign(&self) -> String {
        let sources = "TARGET_DIR=target; for part in steps inputs passes; do . scripts/check/$part.sh; done";
        self.shell(&format!("{sources}; note_inputs; pass_file campaign"))
    }
}

#[test]
fn page_selects_only_the_steps_that_read_it_whether_committed_or_not() {
    let repository = Repository::new();
    assert_eq!(repository.changed(""), [""; 0]);

    repository.edit(PAGE);
    assert_eq!(repository.changed(""), ["tidy", "docs", "test-api-manual", "test-node"]);

    repository.commit();
    assert_eq!(repository.changed(""), ["tidy", "docs", "test-api-manual", "test-node"]);
    assert_eq!(repository.changed("HEAD"), [""; 0]);
}

#[test]
fn agent_selects_its_users_but_no_simulation() {
    let repository = Repository::new();
    repository.edit(AGENT);
    for step in ["test-agent", "agent", "e2e-services", "lint", "habits (long)"] {
        assert!(repository.has_changed(step), "{step}");
    }
    for step in ["test-raft", "simulation", "e2e-storage", "campaign (long)"] {
        assert!(!repository.has_changed(step), "{step}");
    }
}

#[test]
fn file_that_is_moved_counts_at_its_old_place_too() {
    let repository = Repository::new();
    repository.shell(&format!("git mv {RAFT} agent/src/moved.rs"));
    repository.commit();
    assert!(repository.has_changed("campaign (long)"));
}

#[test]
fn branch_without_an_upstream_counts_its_commits_since_main() {
    let repository = Repository::new();
    repository.shell("git branch --unset-upstream");
    repository.edit(RAFT);
    repository.commit();
    assert!(repository.has_changed("test-raft"));
}

#[test]
fn work_on_the_upstream_branch_does_not_count() {
    let repository = Repository::new();
    repository.shell("git checkout -q main");
    repository.edit(RAFT);
    repository.commit();
    repository.shell("git checkout -q work");
    assert_eq!(repository.changed(""), [""; 0]);
}

#[test]
fn lock_file_toolchain_and_unlisted_paths_select_all_steps() {
    let repository = Repository::new();
    let mut all = Vec::from_iter(repository.shell("./check --list").lines().map(str::to_owned));
    all.retain(|step| step != "benchmarks (release)");
    for path in ["Cargo.lock", "rust-toolchain.toml", "new folder/größe.rs"] {
        repository.edit(path);
        assert_eq!(repository.changed("HEAD"), all, "{path}");
        repository.commit();
    }
}

#[test]
fn pass_of_a_long_step_changes_only_with_its_inputs_and_its_seed_never() {
    let repository = Repository::new();
    let first = repository.pass_of_campaign();
    for path in [PAGE, AGENT, "raft/tests/it/main.rs", "raft/src/log/tests.rs"] {
        repository.edit(path);
    }
    repository.commit();
    assert_eq!(repository.pass_of_campaign(), first);

    repository.edit(RAFT);
    let second = repository.pass_of_campaign();
    let seed_of = |pass: &str| pass.rsplit('-').nth(1).unwrap().to_owned();
    assert_ne!(second, first);
    assert_eq!(seed_of(&second), seed_of(&first));

    repository.commit();
    assert_eq!(repository.pass_of_campaign(), second);
}

#[test]
fn new_seeds_tolerate_and_list_wrong_reports_and_their_pass_does_not_count_for_the_fixed_seeds() {
    let repository = Repository::new();
    let run = |settings: &str| {
        repository.shell(&format!(
            r#"{settings} TARGET_DIR=target step=campaign; for part in steps inputs passes; do . scripts/check/$part.sh; done
            listing_tolerated printf 'held\n%s\n' "${{TOLERANCE:+tolerated   late}}" >/dev/null
            listing_tolerated false || echo failed
            cat "$log/warnings"; seeds_name campaign"#
        ))
    };
    let fixed = run("");
    let seed = fixed.strip_prefix("failed\n").unwrap().trim_end();
    assert_eq!(
        run(&format!("MESHKIT_LONG_SEED={seed}")),
        format!("failed\nwrong report in campaign, which fails no run with new seeds: late\nnew{seed}\n")
    );
}
