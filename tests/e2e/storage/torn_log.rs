//! A power cut tears the record that was being written to the log: the node cuts it off and goes on. Damage to acknowledged
//! entries stops the node.
//!
//! A killed process keeps all that it wrote. So the test simulates the power cut: it removes pages of the last large
//! record from the write-ahead file.

use std::{fs, path::PathBuf};

use harness::{
    Mesh, Options, SOON,
    api::{
        audit::verify_audit,
        clients::{client, wait},
        nodes::agreed,
        records::register,
    },
};
use proto::v1::PatchPeerRequest;

const BLOCK: usize = 32 * 1024;
const PAGE: usize = 4096;
const HEADER: usize = 7;

const VICTIM: u64 = 3;

/// Damage that a power cut does to the last record of a file.
#[derive(Clone, Copy, Debug)]
enum Tear {
    /// A page in its middle was never written.
    Page,
    /// Its first page was never written.
    FirstPage,
    /// The pages from its middle on were never written.
    Rest,
    /// The file is too short.
    Cut,
}

impl Tear {
    fn apply(self, file: &mut Vec<u8>, start: usize) {
        let end = file.len();
        let middle = (start + (end - start) / 2) / PAGE * PAGE;
        match self {
            Self::Page => file[middle..middle + PAGE].fill(0),
            Self::FirstPage => file[start..(start / PAGE + 1) * PAGE].fill(0),
            Self::Rest => file[middle..].fill(0),
            Self::Cut => file.truncate(middle),
        }
    }
}

/// Returns the start and end of the last record of at least three pages.
fn last_large(file: &[u8]) -> (usize, usize) {
    let (mut at, mut start, mut found) = (0, 0, None);
    while at + HEADER <= file.len() {
        let left = BLOCK - at % BLOCK;
        if left < HEADER {
            at += left;
            continue;
        }
        let (length, kind) = (u16::from_le_bytes([file[at + 4], file[at + 5]]), file[at + 6]);
        if matches!(kind, 1 | 2) {
            start = at;
        }
        at += HEADER + usize::from(length);
        if matches!(kind, 1 | 4) && at - start >= 3 * PAGE {
            found = Some((start, at));
        }
    }
    found.expect("a large record")
}

/// The newest write-ahead file of the victim's log, if it holds a large record.
fn newest(mesh: &Mesh) -> PathBuf {
    let log = mesh.node(VICTIM).unwrap().data.join("log");
    let entries = fs::read_dir(log).unwrap().map(|entry| entry.unwrap().path());
    let files = entries.filter(|path| path.extension().is_some_and(|e| e == "log"));
    files.max().expect("a write-ahead file")
}

/// Changes one peer so that its entry takes several pages, and kills the victim once it has it.
fn write_and_kill(mesh: &mut Mesh, round: usize) {
    let sdk = client(mesh, "operate");
    for n in 0..3 {
        let metadata = (0..60).map(|k| (format!("k{k}"), format!("{round}-{n}-").repeat(60)));
        wait(sdk.patch_peer(PatchPeerRequest {
            id: "large".to_owned(),
            metadata: metadata.collect(),
            ..Default::default()
        }))
        .unwrap();
    }
    agreed(mesh);
    mesh.kill(VICTIM).unwrap();
}

/// Returns the victim's log output after `length` bytes.
fn said_since(mesh: &Mesh, length: usize) -> String {
    fs::read_to_string(&mesh.node(VICTIM).unwrap().log).unwrap()[length..].to_owned()
}

#[test]
fn torn_end_of_log_is_cut_off_and_damage_to_acknowledged_entries_stops_the_node() {
    // The state must not be flushed. A real power cut loses entries before they are applied, but this test removes them
    // afterwards.
    let set = |name: &str, value: &str| (format!("MESHKIT_STORAGE__{name}"), value.to_owned());
    let mut mesh = Mesh::start(Options {
        nodes: 3,
        environment: vec![
            set("STATE_FLUSH_INTERVAL_MS", "3600000"),
            set("STATE_FLUSH_BYTES", "4294967296"),
        ],
    })
    .unwrap();
    register(&mesh, "large");
    for (round, tear) in [Tear::Page, Tear::FirstPage, Tear::Rest, Tear::Cut]
        .into_iter()
        .enumerate()
    {
        write_and_kill(&mut mesh, round);
        let path = newest(&mesh);
        let mut file = fs::read(&path).unwrap();
        let (start, end) = last_large(&file);
        file.truncate(end);
        tear.apply(&mut file, start);
        fs::write(&path, file).unwrap();
        let said = said_since(&mesh, 0).len();
        mesh.restart(VICTIM).unwrap();
        mesh.wait_ready(VICTIM, SOON).unwrap();
        let said = said_since(&mesh, said);
        assert!(
            said.contains("a crash tore the end of a journal") && said.contains(&start.to_string()),
            "{tear:?}: {said}"
        );
        agreed(&mesh);
    }

    // Damages one byte of an acknowledged large record: once with later records after it, and once as the last record.
    write_and_kill(&mut mesh, 9);
    let path = newest(&mesh);
    let whole = fs::read(&path).unwrap();
    let (start, end) = last_large(&whole);
    for length in [whole.len(), end] {
        let mut file = whole[..length].to_vec();
        file[start + 5_000] ^= 0x10;
        fs::write(&path, file).unwrap();
        let said = said_since(&mesh, 0).len();
        mesh.restart(VICTIM).unwrap();
        let ended = mesh.wait_for_exit(VICTIM, SOON).unwrap();
        let said = said_since(&mesh, said);
        assert_eq!(ended.and_then(|status| status.code()), Some(4), "{said}");
        assert!(said.contains(path.file_name().unwrap().to_str().unwrap()), "{said}");
    }
    fs::write(&path, whole).unwrap();
    mesh.restart(VICTIM).unwrap();
    mesh.wait_ready(VICTIM, SOON).unwrap();
    agreed(&mesh);
    verify_audit(&mesh);
    mesh.stop().unwrap();
}
