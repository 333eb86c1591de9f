//! Closed output, SIGHUP, the limit of open files, and a start after a failed one.

use std::{fs::File, net::TcpListener, path::Path, process::Command};

use harness::{Mesh, Options, Running, free_base_port, wait_until};
use rustix::process::Signal;

use super::lone::{Lone, PATIENCE, assert_mentions};

/// Starts a command line whose standard output and standard error are a pipe without a reader.
fn start_unread(lone: &Lone, line: &str) -> Running {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = lone.command(line);
    command.stdout(writer.try_clone().unwrap()).stderr(writer);
    Running::start(command).unwrap()
}

/// Starts a development mesh in `~/mesh` with closed output, and waits until it is ready.
fn start_dev(lone: &Lone, nodes: u16) -> Running {
    let port = free_base_port(1, nodes).unwrap();
    let mut dev = start_unread(
        lone,
        &format!("dev --nodes {nodes} --data-dir=~/mesh --base-port {port}"),
    );
    wait_until(PATIENCE, "dev.json", || {
        assert_eq!(dev.exit_status().unwrap(), None);
        Path::new(&lone.path("mesh/dev.json")).exists()
    })
    .unwrap();
    dev
}

fn stop(mut process: Running) {
    process.signal(Signal::TERM).unwrap();
    assert_eq!(process.wait(PATIENCE).unwrap().code(), Some(0));
}

#[test]
fn commands_finish_their_work_if_their_output_is_closed() {
    let lone = Lone::new();
    let dev = start_dev(&lone, 2);
    let mesh = |line: &str| {
        let context = [("MESH_CONTEXT", "mesh/context.toml".as_ref())];
        lone.programs
            .run("mesh", line.split(' '), &context, lone.directory.path())
    };
    mesh("backup save backup").ok().unwrap();
    stop(dev);

    lone.replace("node.toml", "id = \"m\"", "id = \"dev\"");
    for (line, code) in [
        ("--help", 0),
        ("--no-such-flag", 2),
        ("--config absent.toml", 2),
        ("config print-default", 0),
        (
            "certs node --ca ca.crt --ca-key ca.key --mesh dev --cluster c --node 1 --host ::1 --out node --force",
            0,
        ),
        ("--check-config --config node.toml", 0),
        (
            "restore --config node.toml --backup backup --confirm c --reason déménagé",
            0,
        ),
        (
            "recover --config mesh/dev-1/node-1/node.toml --force-single --confirm dev-1",
            0,
        ),
    ] {
        assert_eq!(
            start_unread(&lone, line).wait(PATIENCE).unwrap().code(),
            Some(code),
            "{line}"
        );
    }
    // The restored node copies the restore's record to its audit file, although it cannot log.
    let node = start_unread(&lone, "--config node.toml");
    let audit = lone.data().join("audit/audit-00000001.jsonl");
    let is_restored = || std::fs::read_to_string(&audit).is_ok_and(|lines| lines.contains("déménagé"));
    wait_until(PATIENCE, "the record of the restore", is_restored).unwrap();
    stop(node);
}

#[test]
fn failed_dev_does_not_block_the_next() {
    let lone = Lone::new();
    let base: u16 = free_base_port(1, 1).unwrap().parse().unwrap();
    let _taken = TcpListener::bind(("127.0.0.1", base + 1)).unwrap();
    std::fs::create_dir_all(lone.path("mesh/lost+found")).unwrap();
    let line = format!("dev --nodes 1 --data-dir mesh --base-port {base}");
    assert_mentions(&lone.run_line(&line, 2).stderr, &["is taken"]);
    stop(start_dev(&lone, 1));
    assert!(Path::new(&lone.path("mesh/lost+found")).exists());
    assert_mentions(&lone.run_line(&line, 3).stderr, &["--fresh"]);
}

#[test]
fn sighup_names_changed_settings_that_need_a_restart() {
    let lone = Lone::new();
    lone.run_line("init --config node.toml", 0);
    let mut node = lone.start("--config node.toml");
    lone.wait_for_log("the node runs");
    let changed = "issuer = 'other'\nsession_max_s = '20m'\n[limits]\nwatches_max = 77\n";
    for (extra, logged) in [
        (
            changed,
            "need a restart to take effect settings=\"auth.session_max_s, limits.watches_max\"",
        ),
        // Changes count from the start of the node, not from the last signal.
        (
            &format!("{changed}[log]\nformat = 'json'\n"),
            "settings=\"auth.session_max_s, limits.watches_max, log.format\"",
        ),
        (
            "isuer = 'a'\n",
            "why=node.toml:21: unknown key `isuer` in [auth] (did you mean `issuer`?)\n",
        ),
    ] {
        lone.configure(extra);
        node.signal(Signal::HUP).unwrap();
        lone.wait_for_log(logged);
    }
}

#[test]
fn sighup_names_changed_settings_of_the_witness() {
    let lone = Lone::new();
    lone.configure_witness();
    let mut witness = lone.start("witness --config witness.toml");
    lone.wait_for_log("witness started");
    lone.replace("witness.toml", "votes", "elsewhere");
    witness.signal(Signal::HUP).unwrap();
    lone.wait_for_log("need a restart to take effect settings=\"witness.data_dir\"");
}

#[test]
fn node_raises_its_limit_of_open_files_and_fits_its_connections_to_it() {
    let lone = Lone::new();
    lone.run_line("init --config node.toml", 0);
    let mut command = lone.programs.with_clean_env(Command::new("sh"));
    command
        .args([
            "-c",
            r#"ulimit -Sn 256 && ulimit -Hn 4000 && exec "$0" --config node.toml"#,
        ])
        .arg(lone.programs.path("meshkit-node"))
        .current_dir(lone.directory.path())
        .stderr(File::create(lone.path("log")).unwrap());
    let node = Running::start(command).unwrap();
    lone.wait_for_log("the node runs");
    assert_mentions(
        &lone.read("log"),
        &["connections=2000 open_files_limit=4000 open_files_needed=35328"],
    );
    stop(node);
}

#[test]
fn status_warns_once_peers_need_half_of_too_few_connections() {
    let environment = vec![("MESHKIT_LIMITS__CONNECTIONS_MAX".to_owned(), "8".to_owned())];
    let mesh = Mesh::start(Options { nodes: 1, environment }).unwrap();
    let run = |line: &str| mesh.mesh(line.split(' ')).ok().unwrap().stdout;
    let warning = "this node takes 8 connections, but `limits.peers` allows 10000 peers";
    for peer in 1..=4 {
        assert!(!run("status -o json").contains(warning));
        run(&format!("peers register p{peer} --endpoint 127.0.0.1:{peer}"));
    }
    assert_mentions(&run("status -o json"), &[warning]);
    run("config set limits.peers=8 --yes");
    assert!(!run("status -o json").contains(warning));
}
