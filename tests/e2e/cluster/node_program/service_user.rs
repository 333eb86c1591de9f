//! A node that runs as an unprivileged user, and an operator who runs the offline commands as root.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::{
        fs::{MetadataExt as _, PermissionsExt as _, chown},
        process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use harness::{Mesh, Running, operator::shell::sh_in_dev, presets::mesh_of_one};

use super::lone::{Lone, assert_mentions};

const SERVICE_USER: u32 = 10_001;

/// The owner, time of change and content of a file.
type FileState = (u32, i64, i64, Vec<u8>);

fn files_below(folder: &Path) -> BTreeMap<PathBuf, FileState> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_below(&path));
        }
        let metadata = path.metadata().unwrap();
        let content = fs::read(&path).unwrap_or_default();
        files.insert(path, (metadata.uid(), metadata.ctime(), metadata.ctime_nsec(), content));
    }
    files
}

/// Gives a folder to the service's user, with a `meshkit-node` that this user can reach.
fn hand_over(folder: &Path, program: &Path) {
    for path in files_below(folder).keys().map(PathBuf::as_path).chain([folder]) {
        chown(path, Some(SERVICE_USER), Some(SERVICE_USER)).unwrap();
    }

    let reachable = folder.join("meshkit-node");
    if fs::hard_link(program.canonicalize().unwrap(), &reachable).is_err() {
        fs::copy(program, reachable).unwrap();
    }
}

fn installed() -> Lone {
    let lone = Lone::new();
    hand_over(lone.directory.path(), &lone.programs.path("meshkit-node"));
    lone
}

/// Runs the node as the service's user until its log contains `text`, then kills it.
fn boot_as_service_user(lone: &Lone, text: &str) {
    let mut command = lone.programs.with_clean_env(Command::new(lone.path("meshkit-node")));
    command
        .args(["--config", &lone.path("node.toml")])
        .uid(SERVICE_USER)
        .gid(SERVICE_USER)
        .stdin(Stdio::null())
        .stderr(fs::File::create(lone.path("log")).unwrap());

    let _node = Running::start(command).unwrap();
    lone.wait_for_log(text);
}

#[track_caller]
fn assert_only_the_service_user_owns(data: &Path) {
    for (path, (owner, ..)) in files_below(data) {
        assert_eq!(owner, SERVICE_USER, "{}", path.display());
    }
}

#[test]
#[cfg_attr(missing = "mounts", ignore = "needs mounts")]
fn node_starts_after_init_as_root_and_root_cannot_run_it() {
    let lone = installed();
    lone.run_line("init --config node.toml", 0);
    assert_only_the_service_user_owns(&lone.data());
    boot_as_service_user(&lone, "the mesh is initialized");

    let before = files_below(&lone.data());
    lone.refuses(3, &["cannot use it as root", "sudo -u '#10001'"]);
    assert!(files_below(&lone.data()) == before, "the refused node has written");
}

#[test]
#[cfg_attr(missing = "mounts", ignore = "needs mounts")]
fn root_cannot_run_the_witness_of_the_service_user() {
    let lone = installed();
    lone.configure_witness();

    let refusal = lone.run_line("witness --config witness.toml", 3).stderr;
    assert_mentions(&refusal, &["cannot use it as root"]);
    assert!(!Path::new(&lone.path("votes")).exists());
}

#[test]
#[cfg_attr(missing = "mounts", ignore = "needs mounts")]
fn node_starts_after_root_has_restored_a_backup_that_only_root_can_read() {
    let mesh = mesh_of_one();
    let backup = mesh.scratch().join("mesh.backup");
    mesh.mesh(["backup", "save", backup.to_str().unwrap()]).ok().unwrap();
    fs::set_permissions(&backup, fs::Permissions::from_mode(0o600)).unwrap();

    let id = &mesh.info().mesh;
    let lone = Lone::new();
    lone.replace("node.toml", "id = \"m\"", &format!("id = \"{id}\""));
    for name in ["ca.crt", "ca.key", "node.crt", "node.key"] {
        fs::remove_file(lone.path(name)).unwrap();
    }
    lone.run_line(&format!("certs ca --mesh {id} --out ca"), 0);
    let identity = format!("--mesh {id} --cluster c --node 1 --host 127.0.0.1");
    lone.run_line(
        &format!("certs node --ca ca.crt --ca-key ca.key {identity} --out node"),
        0,
    );
    hand_over(lone.directory.path(), &lone.programs.path("meshkit-node"));

    let restore = format!("restore --config node.toml --backup {}", backup.display());
    lone.run_line(&restore, 2);
    assert!(!lone.data().exists(), "the dry run has written");

    lone.run_line(&format!("{restore} --confirm c"), 0);
    assert_only_the_service_user_owns(&lone.data());
    boot_as_service_user(&lone, "the node runs");
}

#[test]
#[cfg_attr(missing = "mounts", ignore = "needs mounts")]
fn dry_run_of_a_recovery_writes_nothing_and_root_recovers_for_the_service_user() {
    let mut mesh = Mesh::start(harness::presets::stable_leader()).unwrap();
    for node in mesh.ids() {
        mesh.kill(node).unwrap();
    }
    // The survivor's folder becomes that of a host, with its own copies of the shared files.
    let lone = Lone::new();
    let home = lone.directory.path();
    let copy = r#"rm "$HOST"/*; cp -r $CLUSTER/node-1/. "$HOST"; cp ca.crt jwt.pub "$HOST"
        sed -i "s|$PWD/$CLUSTER/node-1/||; s|$PWD/||; s|\.\./\.\./||" "$HOST/node.toml""#;
    sh_in_dev(&mesh, copy, &[("HOST", home.to_str().unwrap())])
        .ok()
        .unwrap();
    hand_over(home, &lone.programs.path("meshkit-node"));

    let before = files_below(&lone.data());
    let recover = "recover --force-single --config node.toml";
    let dry_run = lone.run_line(recover, 2);
    assert_mentions(&dry_run.stderr, &["nothing was changed"]);
    assert!(files_below(&lone.data()) == before, "the dry run has written");

    let cluster = &mesh.info().clusters[0].id;
    let recovery = lone.run_line(&format!("{recover} --confirm {cluster}"), 0);
    let end_of_log = dry_run.stdout.lines().find(|line| line.starts_with("Its log ends"));
    assert_mentions(&recovery.stdout, &[end_of_log.unwrap()]);
    assert_only_the_service_user_owns(&lone.data());
    boot_as_service_user(&lone, "the node runs");
}

#[test]
#[cfg_attr(missing = "mounts", ignore = "needs mounts")]
fn check_as_root_refuses_a_key_that_only_root_can_read() {
    let lone = Lone::new();
    lone.configure_witness();
    hand_over(lone.directory.path(), &lone.programs.path("meshkit-node"));

    for (check, key) in [
        ("--config node.toml --check-config", "node.key"),
        ("witness --config witness.toml --check-config", "witness.key"),
    ] {
        lone.run_line(check, 0);
        chown(lone.path(key), Some(0), Some(0)).unwrap();
        assert_mentions(&lone.run_line(check, 2).stderr, &[key, "Permission denied"]);
    }
}
