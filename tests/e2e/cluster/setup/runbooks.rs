//! The pages on backups and on a lost quorum, typed as printed. The nodes run as an unprivileged user.

use std::{collections::BTreeMap, fs, os::unix::fs::MetadataExt as _, time::SystemTime};

use harness::{Output, Running, SOON, free_addresses, operator::runbooks::commands_under, wait_until};

use super::site::{Site, names_in};

const BACKUPS: &str = "operating/backups.md";
const LOST_QUORUM: &str = "runbooks/quorum.md#recover-a-lost-quorum";
const SERVICE_USER: u32 = 10_001;
const SETUP: &str = "meshkit-node setup a.example.com b.example.com c.example.com";
const BACKUP_DIR: &str = "var/backups/meshkit";
/// The hosts of the pages are `a.example.com` to `f.example.com`.
const LETTERS: [char; 6] = ['a', 'b', 'c', 'd', 'e', 'f'];

fn address(letter: char) -> String {
    format!("127.0.0.{}", u32::from(letter))
}

/// A person at a shell, who types the commands of the pages. Only hosts and ports are replaced.
struct Operator {
    /// The running nodes by their hosts, with the time at which `systemctl` started each.
    nodes: BTreeMap<char, (SystemTime, Running)>,
    site: Site,
    api_port: String,
    raft_port: String,
    /// The commands that have changed the shell's folder or variables.
    shell_state: String,
}

impl Operator {
    fn new() -> Self {
        let [api_port, raft_port] = free_addresses().unwrap().map(|free| free.replace("127.0.0.1:", ""));
        Self {
            nodes: BTreeMap::new(),
            site: Site::with_service_user(SERVICE_USER),
            api_port,
            raft_port,
            shell_state: String::new(),
        }
    }

    /// Returns an operator in the folder of a running mesh, which has the namespace `orders`.
    fn with_mesh() -> Self {
        let mut operator = Self::new();
        let printed = operator.run(SETUP);
        operator.install(&printed);
        operator
    }

    /// Types the steps that `setup` printed.
    fn install(&mut self, printed: &str) {
        for step in printed.lines().filter_map(|line| line.strip_prefix("     ")) {
            self.run(step);
        }
        self.wait_for("mesh status", "3 of 3");
        self.run("mesh namespaces create orders --shards 4");
    }

    fn attempt(&mut self, command: &str) -> Output {
        let ports = format!("--api-port {} --raft-port {}", self.api_port, self.raft_port);
        let mut command = command
            .replace(":7401", &format!(":{}", self.api_port))
            .replace(":7501", &format!(":{}", self.raft_port))
            .replace("meshkit-node setup", &format!("meshkit-node setup {ports}"));
        for letter in LETTERS {
            command = command.replace(&format!("{letter}.example.com"), &address(letter));
        }

        let output = self.site.sh(&format!("{}{command}", self.shell_state));
        if command.starts_with("cd ") || command.starts_with("export ") {
            self.shell_state += &format!("{command}\n");
        }
        self.follow_systemctl();
        output
    }

    /// Starts and stops the nodes as the last command has asked.
    fn follow_systemctl(&mut self) {
        for letter in LETTERS {
            let started = self.site.on_host(&address(letter), "started");
            let wanted = started.metadata().and_then(|file| file.modified()).ok();
            if wanted == self.nodes.get(&letter).map(|(since, _)| *since) {
                continue;
            }

            self.nodes.remove(&letter);
            if let Some(since) = wanted {
                self.nodes.insert(letter, (since, self.site.start(&address(letter))));
            }
        }
    }

    /// Types a command, and returns its output. `mesh status` and a promotion are repeated, as a person would.
    #[track_caller]
    fn run(&mut self, command: &str) -> String {
        if command == "mesh status" || command.starts_with("mesh members promote") {
            return self.wait_for(command, "");
        }
        self.attempt(command).ok().unwrap().stdout
    }

    #[track_caller]
    fn wait_for(&mut self, command: &str, expected: &str) -> String {
        let mut last = self.attempt("true");
        let waited = wait_until(2 * SOON, command, || {
            last = self.attempt(command);
            last.success() && last.stdout.contains(expected)
        });
        let logs = || self.site.sh("tail -n 8 \"$MACHINES\"/*/log").stdout;
        waited.unwrap_or_else(|error| panic!("{error}\n{last:?}\n{}", logs()));
        last.stdout
    }

    /// Types the commands under a heading, and returns their output.
    #[track_caller]
    fn play(&mut self, page: &str, heading: &str) -> String {
        let mut printed = String::new();
        for command in commands_under(page, heading) {
            printed += &self.run(&command);
        }
        printed
    }

    #[track_caller]
    fn assert_fails(&mut self, command: &str, code: i32, reason: &str) {
        let failure = self.attempt(command).expect_code(code).unwrap();
        assert!(failure.stderr.contains(reason), "{failure:?}");
    }

    /// Destroys hosts with their disks.
    fn lose(&mut self, letters: &str) {
        for letter in letters.chars() {
            self.nodes.remove(&letter);
            fs::remove_dir_all(self.site.on_host(&address(letter), "")).unwrap();
        }
    }

    /// Returns the command that the timer of host `a` runs, as the unit's user.
    fn timer_command(&self) -> String {
        let scheduled = fs::read_to_string(self.site.on_host(&address('a'), "scheduled")).unwrap();
        format!("runuser -u meshkit -- {}", scheduled.trim())
    }

    fn backups(&self) -> Vec<String> {
        names_in(&self.site.on_host(&address('a'), BACKUP_DIR))
    }

    /// Waits until the metrics of host `a` give the time of its latest backup, or 0.
    fn wait_for_reported_backup(&mut self) {
        let latest = self.site.on_host(&address('a'), BACKUP_DIR).join("latest");
        self.wait_for_reported_time(latest.metadata().map_or(0, |file| file.mtime()));
    }

    fn wait_for_reported_time(&mut self, saved_s: i64) {
        let scrape = "curl -s --cacert operator/ca.crt --oauth2-bearer $(cat operator/admin.jwt) \
                      https://a.example.com:7401/metrics";
        let metrics = self.wait_for(scrape, &format!("\nmeshkit_backup_saved_seconds {saved_s}\n"));
        assert!(metrics.contains("\nmeshkit_backup_interval_seconds 21600\n"));
    }

    /// Restores `mesh.backup` on new hosts, and checks that a token of the old cluster reads the old data.
    fn restore(&mut self) -> String {
        self.lose("abc");
        let printed = self.play(BACKUPS, "Restore");
        self.wait_for("mesh status", "3 of 3");
        assert!(self.play(BACKUPS, "Check").contains("mesh.restore"));

        self.run("mesh namespaces get orders --token-file ../meshkit-setup/operator/admin.jwt");
        self.run("ssh -t e.example.com 'sudo meshkit-node backup --config /etc/meshkit/node.toml'");
        printed
    }

    /// Stops the survivor `$HOST` as the page says.
    fn prepare_recovery(&mut self) {
        for command in commands_under(LOST_QUORUM, "Choose the survivor") {
            if command.contains("meshkit-node recover") {
                self.assert_fails(&command, 2, "nothing was changed");
            } else {
                self.run(&command);
            }
        }
    }

    /// Recovers on `$HOST`, grows the cluster, and checks that the new nodes have the old data.
    fn recover(&mut self) {
        self.play(LOST_QUORUM, "Recover");
        assert!(self.play(LOST_QUORUM, "Check the recovery").contains("mesh.recover"));

        self.play(LOST_QUORUM, "Grow again");
        self.wait_for("mesh status", "3 of 3");
        self.run("mesh namespaces get orders --consistency local --endpoints https://f.example.com:7401");
        self.run("ssh -t f.example.com 'sudo meshkit-node backup --config /etc/meshkit/node.toml'");
    }

    /// Gives the machine of host `b` the address of host `d`.
    fn readdress_survivor(&mut self) {
        self.run("mv \"$MACHINES\"/b.example.com \"$MACHINES\"/d.example.com");

        // The files of a machine name its folder.
        self.run("ssh d.example.com 'sed -i s#/b.example.com/#/d.example.com/# /etc/systemd/system/*'");
        self.run("export ID=2 OLD=b.example.com HOST=d.example.com");
    }
}

#[test]
#[cfg_attr(any(missing = "mounts", missing = "age"), ignore = "needs age")]
fn timer_saves_and_prunes_backups_with_a_token_that_can_do_nothing_else() {
    let mut operator = Operator::with_mesh();
    operator.wait_for_reported_backup();

    let timer = operator.timer_command();
    assert!(operator.run(&timer).contains("saved and verified"));
    assert_eq!(operator.run(&timer), "", "no backup is due");
    operator.wait_for_reported_backup();
    let trail = operator.run("mesh audit list --actor backup -o name");
    assert_eq!(
        trail.lines().count(),
        2,
        "a backup, an archive, and no refusal: {trail}"
    );

    // The newest backup becomes seven hours old, and has 28 predecessors.
    operator.run(&format!(
        "ssh a.example.com 'cd /{BACKUP_DIR} && touch -d \"7 hours ago\" latest && touch $(seq -f %.0fT000000Z.backup \
         20200101 20200128)'"
    ));
    let before = operator.backups();
    let without_room = format!("MESHKIT_STORAGE__DISK_SOFT_PERCENT=50 {timer}");
    operator.assert_fails(&without_room, 1, "Free some space");
    assert_eq!(operator.backups(), before);
    assert!(operator.run(&timer).contains("saved and verified"));
    let after = operator.backups();
    assert!(after.len() == 28 + 2 && !after.contains(&before[0]), "{after:?}");

    let token = "--token-file host-a.example.com/backup.jwt";
    for call in [
        "peers list",
        "history compact --keep 1h --yes",
        "config set retention.history_archived=1ms",
        "namespaces create carts --shards 1",
    ] {
        let refused = operator.attempt(&format!("mesh {call} {token}"));
        assert!(refused.stderr.contains("`backup` holds mesh.backup"), "{refused:?}");
    }

    // Root saves one by hand, and replaces the token. The unit's user can read both.
    operator.play(BACKUPS, "The timer");
    let latest = format!("{}/latest", operator.site.on_host(&address('a'), BACKUP_DIR).display());
    operator.run(&format!(
        "runuser -u meshkit -- cat {latest} | mesh backup verify - --identity operator/backup.key"
    ));
    operator.run(&timer.replace(" --if-due", ""));
}

#[test]
#[cfg_attr(any(missing = "mounts", missing = "age"), ignore = "needs age")]
fn host_without_backups_gets_the_timer() {
    let mut operator = Operator::with_mesh();
    operator.run(&format!(
        "ssh a.example.com 'sed -i -E \"/^(.backup|directory|token_file|recipients)/d\" /etc/meshkit/node.toml && rmdir \
         /{BACKUP_DIR} && sudo systemctl restart meshkit-node'"
    ));
    let timer = operator.timer_command();
    operator.assert_fails(&timer, 2, "no `backup.directory`");

    operator.play(BACKUPS, "Add the timer to a host");
    operator.wait_for(&timer, ".backup.age");
    operator.wait_for_reported_backup();
}

#[test]
#[cfg_attr(any(missing = "mounts", missing = "age"), ignore = "needs age")]
fn audit_records_outlive_failures_of_the_archive_old_backups_and_the_mesh() {
    let mut operator = Operator::with_mesh();
    let kept = operator.run("mesh export");
    assert!(kept.contains("retention.history_archived: 90d") && !kept.contains("retention.history:"));

    // The alert sees a failed archive, and the timer repeats only that step.
    let timer = format!("MESHKIT_BACKUP__KEEP=1 {}", operator.timer_command());
    operator.run(&format!("ssh a.example.com 'touch /{BACKUP_DIR}/audit'"));
    operator.assert_fails(&timer, 1, "mesh audit archive");
    operator.wait_for_reported_time(0);
    operator.run(&format!("ssh a.example.com 'rm /{BACKUP_DIR}/audit'"));
    let repeated = operator.run(&timer);
    assert!(repeated.starts_with("archived the audit trail"), "{repeated}");
    operator.wait_for_reported_backup();

    operator.run("mesh namespaces create carts --shards 1");
    operator.wait_for("mesh audit verify", "signed through");
    operator.run(&timer.replace(" --if-due", ""));
    operator.play(BACKUPS, "Copy them away");
    operator.lose("abc");

    let without_key = "mesh audit export all.jsonl --archive audit";
    operator.assert_fails(without_key, 2, "it is encrypted with age");
    let wrong_key = format!("age-keygen --output other.key && {without_key} --identity other.key");
    operator.assert_fails(&wrong_key, 2, "its key if it is encrypted");
    let report = operator.play(BACKUPS, "The audit archive");
    assert!(report.contains("at the mesh's beginning") && report.contains("signed through"));
    operator.run("grep -q namespace/orders last-year.jsonl && grep -q namespace/carts last-year.jsonl");
}

#[test]
#[cfg_attr(any(missing = "mounts", missing = "age"), ignore = "needs age")]
fn host_with_plain_backups_gets_a_key() {
    let mut operator = Operator::with_mesh();
    operator.run("rm operator/backup.key && ssh a.example.com 'sed -i /^recipients/d /etc/meshkit/node.toml'");
    let save = operator.timer_command().replace(" --if-due", "");
    assert!(operator.run(&save).contains(".backup\n"));

    operator.play(BACKUPS, "Encrypt an older mesh");
    assert!(operator.run(&save).contains(".backup.age\n"));
    operator.play(BACKUPS, "Copy them away");
    operator.play(BACKUPS, "The audit archive");
}

#[test]
#[cfg_attr(any(missing = "mounts", missing = "age"), ignore = "needs age")]
fn encrypted_backups_are_verified_and_restored_only_with_their_key() {
    let mut operator = Operator::with_mesh();
    operator.run("age-keygen --output other-key.txt");

    operator.run(&operator.timer_command());
    let backups = operator.backups();
    assert!(backups.len() == 3 && backups[0].ends_with(".backup.age"), "{backups:?}");
    operator.play(BACKUPS, "Copy them away");
    operator.play(BACKUPS, "The key");
    operator.run("mesh backup verify - --identity operator/backup.key < mesh.backup");

    let own = operator.run(&format!(
        "{SETUP} --encrypt-backups-to $(age-keygen -y other-key.txt) --out own"
    ));
    assert!(own.contains("the keys that you gave"), "{own}");
    operator.run("grep -q $(age-keygen -y other-key.txt) own/host-a.example.com/node.toml");
    operator.run("test ! -e own/operator/backup.key");

    operator.lose("abc");
    let printed = operator.run(
        "meshkit-node setup d.example.com e.example.com f.example.com --cluster second --for-restore operator --out new",
    );
    operator.run("head -c -9 mesh.backup > cut.backup");
    for reader in [
        "mesh backup verify",
        "meshkit-node restore --config new/host-d.example.com/node.toml --backup",
    ] {
        operator.assert_fails(&format!("{reader} mesh.backup"), 2, "it is encrypted with age");
        operator.assert_fails(
            &format!("{reader} mesh.backup --identity other-key.txt"),
            2,
            "no identity",
        );
        operator.assert_fails(
            &format!("{reader} cut.backup --identity operator/backup.key"),
            2,
            "age: error",
        );
    }

    operator.run("cp mesh.backup new/ && cmp operator/backup.key new/operator/backup.key");
    for step in printed.lines().filter_map(|line| line.strip_prefix("     ")) {
        operator.run(step);
    }
    operator.run("mesh namespaces get orders");
    assert_eq!(names_in(&operator.site.on_host(&address('d'), "home")), [""; 0]);
}

#[test]
#[cfg_attr(any(missing = "mounts", missing = "age"), ignore = "needs age")]
fn old_tokens_and_the_old_ca_work_after_a_restore_on_new_hosts() {
    let mut operator = Operator::with_mesh();
    operator.run(&operator.timer_command());
    operator.play(BACKUPS, "Copy them away");

    let only_ca = operator.run(&format!(
        "{SETUP} --ca operator/ca.crt --ca-key operator/ca.key --out only-ca"
    ));
    assert!(only_ca.contains("with --for-restore"), "{only_ca}");

    assert!(!operator.restore().contains("WARNING: the old folder"));
    operator.run("mesh status --ca ../meshkit-setup/operator/ca.crt");
    operator.run("cmp operator/jwt.key ../meshkit-setup/operator/jwt.key");
}

#[test]
#[cfg_attr(any(missing = "mounts", missing = "age"), ignore = "needs age")]
fn restore_needs_neither_private_key() {
    let mut operator = Operator::with_mesh();
    operator.wait_for("mesh audit verify", "signed through");
    operator.play(BACKUPS, "Take one");
    operator.play(BACKUPS, "Check it");
    operator.run("rm operator/ca.key operator/jwt.key");

    assert!(operator.restore().contains("Give every client the new operator/ca.crt"));
}

#[test]
#[cfg_attr(any(missing = "mounts", missing = "age"), ignore = "needs age")]
fn survivor_recovers_and_the_cluster_grows_again() {
    let mut operator = Operator::with_mesh();
    operator.run("export HOST=b.example.com");
    operator.run("mesh namespaces get orders --endpoints https://$HOST:7401");
    operator.lose("ac");

    operator.prepare_recovery();
    operator.recover();
}

#[test]
#[cfg_attr(any(missing = "mounts", missing = "age"), ignore = "needs age")]
fn survivor_recovers_at_a_new_address_and_without_the_key_of_the_ca() {
    let mut operator = Operator::with_mesh();
    operator.run("export HOST=b.example.com");
    operator.run("mesh namespaces get orders --endpoints https://$HOST:7401");
    operator.lose("ac");
    operator.run("rm operator/ca.key");

    operator.prepare_recovery();
    operator.readdress_survivor();
    operator.play(LOST_QUORUM, "If the CA's key is lost");
    operator.play(LOST_QUORUM, "If the survivor has a new address");
    operator.recover();

    let members = operator.run("mesh members list -o json");
    assert!(
        members.contains(&address('d')) && !members.contains(&address('b')),
        "{members}"
    );
}
