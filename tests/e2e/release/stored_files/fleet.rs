//! Today's programs continue a release's mesh that was killed while its peers ran (`scripts/fixtures/fleet.py`).

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::Path,
    process::Command,
};

use api_client::{
    Client, Context,
    context::{Environment, Flags},
    shards::{Options, Reader, ShardMap},
};
use harness::api::clients::wait;
use serde_json::{Value, json};

use super::fixed_addresses::Folder;
use crate::release::{
    FOURTH, Release, for_each_release, history, level_is_raised_only_as_needed, lists_are_kept,
    manifest_changes_nothing,
};

/// The flags for a read of the read-only node's own state.
const AT_READ_ONLY: &str = "--consistency local --endpoints https://127.77.1.2:17401";

for_each_release!(from THIRD: ranges_readers_read_only_node_login_keys_and_proofs_are_kept);

fn ranges_readers_read_only_node_login_keys_and_proofs_are_kept(release: Release) {
    let folder = Folder::open(release, "fleet", "127.77.1.9:17401");
    let released: Value = serde_json::from_str(&release.text("fleet.json")).unwrap();
    cached_map_routes(&folder, &released["hot"]);

    // The voter replays its whole log. The read-only node opens stored records.
    let _nodes = [1, 2].map(|node| folder.spawn(&format!("--config node-{node}/node.toml")));
    folder.succeeds("namespaces get pages");
    folder.succeeds(&format!("namespaces get pages {AT_READ_ONLY}"));
    level_is_raised_only_as_needed(release, |line| folder.run(line));
    lists_are_kept(&released["lists"], |line| folder.run(line));
    lists_are_kept(&released["lists"], |line| folder.run(&format!("{line} {AT_READ_ONLY}")));
    folder.run("backup save today.backup").ok().unwrap();
    let [today, before] = ["today.backup", "fleet.backup"].map(|name| history(&fs::read(folder.path(name)).unwrap()));
    assert!(before.len() > 20, "{}", before.len());
    assert_eq!(before.iter().find(|(key, row)| today.get(*key) != Some(row)), None);
    let refused = folder.run("members promote 2 --yes");
    assert!(refused.stderr.contains("node_read_only"), "{refused:?}");
    if release.level >= FOURTH.level {
        manifest_changes_nothing(&release.text("fleet.yaml"), &folder.path("."), |line| folder.run(line));
    }

    login_works_without_its_provider(&folder);
    sentinel_reports_the_proofs(&folder, release);
    folder.succeeds("upgrade finalize --yes");
    folder.run("audit verify").ok().unwrap();
}

/// No node runs, so the hot key's range and readers come from the file.
fn cached_map_routes(folder: &Folder, hot: &Value) {
    let flags = Flags {
        context: Some(folder.path("context.toml")),
        ..Flags::default()
    };
    let options = Options {
        cache: Some(folder.path("shards.map")),
        ..Options::default()
    };
    wait(async {
        let client = Client::new(&Context::load(&flags, &Environment::default()).unwrap()).unwrap();
        let map = ShardMap::start(&client, options).await;
        let located = map.locate("pages", b"home").unwrap();
        assert_eq!(located.range().unwrap().width(), 1);
        assert_eq!(located.owner(), hot["owner"].as_str());
        assert_eq!(
            Value::from_iter(located.readers().iter().map(Reader::id)),
            hot["readers"]
        );
        map.close().await;
    });
}

/// The node can verify the login's token only with the keys that the release cached.
fn login_works_without_its_provider(folder: &Folder) {
    let install = r#"mkdir -p .config/meshkit/logins
        name=$(printf '%s\0%s' "$1" "$2" | sha256sum | cut -c -32)
        mv login.json ".config/meshkit/logins/$name.json""#;
    let mut shell = Command::new("sh");
    shell
        .args(["-ec", install, "sh"])
        .args(["person.toml", "ca.crt"].map(|name| folder.path(name)));
    assert!(shell.current_dir(folder.path(".")).status().unwrap().success());
    folder
        .run("shards split pages --key news --yes --context person.toml")
        .ok()
        .unwrap();
    let refused = folder
        .run("shards pause jobs/0 --context person.toml")
        .expect_code(4)
        .unwrap();
    assert!(refused.stderr.contains("ann@example.com"), "{refused:?}");
}

/// The agent wrote the proof of `jobs-1`, and the Python package wrote the others.
fn sentinel_reports_the_proofs(folder: &Folder, release: Release) {
    let files = fs::read_dir(folder.path("proofs")).unwrap();
    let paths = files.map(|file| file.unwrap().path());
    let proofs = Vec::from_iter(paths.map(|path| (fs::read_to_string(&path).unwrap(), path)));
    for (text, path) in &proofs {
        install_proof(folder, path, text);
    }
    let mut reported = folder.run("sentinel proofs --until-idle").ok().unwrap();

    // Since 0.4.0, an agent's proof ends with `#` while its command may run. The mark becomes a space after that.
    if release.level >= FOURTH.level {
        assert!(!has_exited(folder, "jobs-1"), "{reported:?}");
        let (text, path) = proofs.iter().find(|(text, _)| text.ends_with('#')).unwrap();
        install_proof(folder, path, &text.replace('#', " "));
        reported = folder.run("sentinel proofs --until-idle").ok().unwrap();
    }

    for peer in ["jobs-1", "pages-1", "pages-2", "pages-3"] {
        assert!(has_exited(folder, peer), "{peer}: {reported:?}");
    }
}

/// A proof is valid only in the place and the boot that it names, so this writes it with those of the test.
/// The rest of the text, with its padding and its marks, stays as the release wrote it.
fn install_proof(folder: &Folder, path: &Path, text: &str) {
    let proof: Value = serde_json::from_str(&text[..=text.rfind('}').unwrap()]).unwrap();
    let mut text = text.to_owned();
    let mut options = fs::File::options();
    let file = options.create(true).append(true).mode(0o600).open(path).unwrap();
    let place = file.metadata().unwrap();
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();

    for (field, value) in [
        ("boot_id", json!(boot_id.trim())),
        ("device", json!(place.dev())),
        ("inode", json!(place.ino())),
        ("ca", json!(folder.path("ca.crt"))),
    ] {
        let (before, rest) = text.split_at(text.find(&format!("{field:?}")).unwrap());
        text = before.to_owned() + &rest.replacen(&proof[field].to_string(), &value.to_string(), 1);
    }
    fs::write(path, text).unwrap();
}

fn has_exited(folder: &Folder, peer: &str) -> bool {
    let trail = folder.run(&format!("audit list --target peer/{peer} -o json"));
    trail.ok().unwrap().stdout.contains("its process has exited")
}
