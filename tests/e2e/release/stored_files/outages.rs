//! Today's node explains the outages and unwatched periods that a release's leader recorded (`scripts/fixtures/serving.py`).

use std::fs;

use serde_json::Value;

use super::fixed_addresses::Folder;
use crate::release::{Release, for_each_release, history, includes, level_is_raised_only_as_needed};

for_each_release!(from FOURTH: why_shows_the_same_outages_from_the_log_and_from_stored_rows);

fn why_shows_the_same_outages_from_the_log_and_from_stored_rows(release: Release) {
    let folder = Folder::open(release, "outages", "127.77.2.9:17401");
    let released: Value = serde_json::from_str(&release.text("outages.json")).unwrap();
    let before = history(&fs::read(folder.path("outages.backup")).unwrap());

    for state in ["killed", "stopped"] {
        let _node = folder.spawn(&format!("--config {state}/node.toml"));
        folder.succeeds("namespaces get jobs");
        level_is_raised_only_as_needed(release, |line| folder.run(line));
        timeline_is_kept(&folder, &released);

        folder.run(&format!("backup save {state}.backup")).ok().unwrap();
        let today = history(&fs::read(folder.path(format!("{state}.backup"))).unwrap());
        assert_eq!(before.iter().find(|(key, row)| today.get(*key) != Some(row)), None);

        folder.succeeds("upgrade finalize --yes");
        timeline_is_kept(&folder, &released);
        folder.run("audit verify").ok().unwrap();
    }
}

fn timeline_is_kept(folder: &Folder, released: &Value) {
    let line = format!("{} -o json", released["command"].as_str().unwrap());
    let today = folder.run(&line).ok().unwrap().json().unwrap();
    let wanted = &released["timeline"];
    assert!(wanted["outages"].as_array().unwrap().len() >= 4, "{wanted}");
    assert!(includes(&today, wanted), "{today}\nnot {wanted}");

    // These are the words of the peer's failed start, which only an observation holds.
    assert!(today["outages"].to_string().contains("the disk is full"), "{today}");
}
