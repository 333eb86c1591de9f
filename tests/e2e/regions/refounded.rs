//! The active region is rebuilt without `replication.follow`, and so becomes another mesh of the same name.

use std::{fs, path::Path};

use harness::{RegionOptions, Regions, SOON, wait_until};

use super::operator::peers;

#[test]
fn refounded_region_applies_no_write_of_a_client_that_is_configured_with_both_regions() {
    let options = RegionOptions {
        witness: false,
        lease: false,
        ..RegionOptions::default()
    };
    let mut regions = Regions::start(options).unwrap();
    let run = |regions: &Regions, context: &Path, line: &str| {
        regions
            .region(0)
            .mesh(line.split(' ').chain(["--context", context.to_str().unwrap()]))
    };
    let [one, both] = [(); 2].map(|()| regions.context(0, "admin").unwrap());
    let second = format!(", {:?}]", regions.nodes(1)[0].api);
    fs::write(&both, fs::read_to_string(&one).unwrap().replacen(']', &second, 1)).unwrap();
    for context in [&one, &both] {
        run(&regions, context, "peers list").ok().unwrap();
        assert!(context.with_extension("toml.routing").exists());
    }

    regions.kill(0).unwrap();
    let node = &regions.nodes(0)[0];
    fs::remove_dir_all(&node.data).unwrap();
    let init = ["init", "--config", node.config.to_str().unwrap()];
    regions.region(0).programs().node(init).ok().unwrap();
    regions.restart(0).unwrap();
    wait_until(SOON, "the new mesh", || regions.mesh(0, ["peers", "list"]).success()).unwrap();

    wait_until(SOON, "the refusal", || {
        let output = run(
            &regions,
            &both,
            "peers register stray --endpoint 127.0.0.1:1 --request-timeout 1s",
        );
        output.stderr.contains("another mesh")
    })
    .unwrap();
    assert!(!peers(&regions, 0).contains("stray"));

    // For a context that names only this region, the mesh was replaced.
    run(&regions, &one, "peers register meant --endpoint 127.0.0.1:1")
        .ok()
        .unwrap();
    assert!(peers(&regions, 0).contains("meant"));
    assert!(!one.with_extension("toml.routing").exists());
}
