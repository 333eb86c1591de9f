//! Runs every example of `docs/reference/api/` with third-party clients against the built programs, and compares the output with
//! the guide.
//!
//! `./check` runs `scripts/clients.sh`, which installs the clients.

use std::{fs, path::Path};

use harness::{
    Mesh, Options,
    api::metrics::metrics_of,
    presets::stable_leader,
    root,
    third_party::{client_command, clients, ended_well},
};

/// Commands that install or build what the test already has.
const LEFT_OUT: [&str; 3] = ["python3 -m venv", "env/bin/pip", "cargo "];

/// Returns the language and content of each code block of a page.
fn blocks(page: &str) -> Vec<(String, String)> {
    let text = fs::read_to_string(root().join("docs/reference/api").join(page)).unwrap();
    let mut blocks: Vec<(String, String)> = Vec::new();
    let mut inside = false;
    for line in text.lines() {
        match line.strip_prefix("```") {
            Some(_) if inside => inside = false,
            Some(language) => {
                blocks.push((language.to_owned(), String::new()));
                inside = true;
            }
            None if inside => {
                let (_, block) = blocks.last_mut().unwrap();
                block.push_str(line);
                block.push('\n');
            }
            None => {}
        }
    }
    blocks
}

/// Returns the commands in a page's console blocks, each with its documented output.
fn typed(page: &str) -> Vec<(String, String)> {
    let mut typed: Vec<(String, String)> = Vec::new();
    for (_, block) in blocks(page).iter().filter(|(language, _)| language == "console") {
        for line in block.lines() {
            match line.strip_prefix("$ ") {
                Some(command) => typed.push((command.to_owned(), String::new())),
                None => typed.last_mut().unwrap().1.push_str(line),
            }
        }
    }
    typed.retain(|(command, _)| !LEFT_OUT.iter().any(|left| command.starts_with(left)));
    typed
}

/// Returns true if `text` matches the documented output, in which `…` matches anything.
fn matches_documented(said: &str, text: &str) -> bool {
    let mut parts = said.split('…');
    let Some(mut rest) = text.strip_prefix(parts.next().unwrap_or_default()) else {
        return false;
    };
    let parts: Vec<&str> = parts.collect();
    let Some((last, between)) = parts.split_last() else {
        return rest.is_empty();
    };
    for part in between {
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    rest.ends_with(last)
}

/// Runs all commands of a page in one shell, and compares their output with the page.
fn type_page(mesh: &Mesh, clients: &Path, page: &str) {
    let typed = typed(page);
    let mut script = String::from("set -e\n");
    for (at, (command, _)) in typed.iter().enumerate() {
        script.push_str(&format!("{command}\necho; echo '@@{at}'\n"));
    }
    let file = mesh.scratch().join(format!("{page}.sh"));
    fs::write(&file, script).unwrap();
    let mut shell = client_command(mesh, clients, Path::new("bash"));
    shell.arg(&file);
    let mut printed = ended_well(shell, page);
    for (at, (command, said)) in typed.iter().enumerate() {
        let (this, rest) = printed.split_once(&format!("@@{at}\n")).unwrap();
        let this: String = this.lines().collect();
        if !said.is_empty() {
            assert!(
                matches_documented(said, &this),
                "{page}: `{command}` prints\n{this}\nand not\n{said}"
            );
        }
        printed = rest.to_owned();
    }
}

/// Returns the number of requests that a node counted with all these words in their labels.
pub fn counted(mesh: &Mesh, node: u64, words: &[&str]) -> u64 {
    let text = metrics_of(mesh, node);
    let samples = text
        .lines()
        .filter(|line| line.starts_with("meshkit_api_requests_total{") && words.iter().all(|word| line.contains(word)));
    samples
        .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
        .sum()
}

#[test]
#[cfg_attr(missing = "api", ignore = "needs api")]
fn curl_examples_match_the_guide() {
    let clients = clients("api");
    let mesh = Mesh::start(stable_leader()).unwrap();
    type_page(&mesh, &clients, "rest.md");
    assert!(
        counted(
            &mesh,
            1,
            &["transport=\"h2\"", "api=\"rest\"", "action=\"peers.register\""]
        ) >= 2
    );
    // HTTP/1.1 works too.
    let mut older = client_command(&mesh, &clients, Path::new("curl"));
    older.args(["-sS", "--http1.1", "--cacert"]).arg(&mesh.info().ca);
    older.args([
        "-H",
        &format!("Authorization: Bearer {}", mesh.info().tokens.by_name()["read"]),
    ]);
    older.args(["-w", "%{http_version} %{http_code}", "-o", "/dev/null"]);
    older.arg(format!("{}/meshkit/peers", mesh.node(1).unwrap().api));
    assert_eq!(ended_well(older, "curl over HTTP/1.1"), "1.1 200");
    assert_eq!(
        counted(&mesh, 1, &["transport=\"h1\"", "action=\"peers.list\"", "code=\"ok\""]),
        1
    );
    mesh.stop().unwrap();
}

#[test]
#[cfg_attr(missing = "api", ignore = "needs api")]
fn python_examples_match_the_guide() {
    let clients = clients("api");
    let mesh = Mesh::start(stable_leader()).unwrap();
    std::os::unix::fs::symlink(root().join("proto"), mesh.scratch().join("proto")).unwrap();
    type_page(&mesh, &clients, "python.md");
    let blocks = blocks("python.md");
    let mut run = 0;
    for (at, (_, program)) in blocks.iter().enumerate().filter(|(_, block)| block.0 == "python") {
        let (language, said) = &blocks[at + 1];
        assert_eq!(language, "text", "the page does not say what this prints:\n{program}");
        let file = mesh.scratch().join(format!("example{at}.py"));
        fs::write(&file, program).unwrap();
        let mut python = client_command(&mesh, &clients, &clients.join("bin/python"));
        python.arg(&file);
        assert_eq!(&ended_well(python, program), said, "{program}");
        run += 1;
    }
    assert!(
        run >= 4,
        "only {run} examples were found: has the form of the blocks changed?"
    );
    let counts = |words: &[&str]| counted(&mesh, 1, words);
    assert!(counts(&["api=\"grpc\"", "transport=\"h2\"", "action=\"peers.watch\""]) >= 2);
    // The node must count the example's requests as h3, including the refusal and the stream.
    assert_eq!(
        counts(&["transport=\"h3\"", "action=\"peers.register\"", "code=\"ok\""]),
        1
    );
    assert_eq!(
        counts(&["transport=\"h3\"", "action=\"peers.get\"", "code=\"not_found\""]),
        1
    );
    assert_eq!(
        counts(&["transport=\"h3\"", "action=\"peers.watch\"", "code=\"ok\""]),
        1
    );
    mesh.stop().unwrap();
}

#[test]
fn rust_example_matches_the_guide() {
    let blocks = blocks("rust.md");
    let of = |wanted: &str| &blocks.iter().find(|(language, _)| language == wanted).unwrap().1;
    let source = fs::read_to_string(root().join("api/client/examples/guide.rs")).unwrap();
    assert!(
        *of("rust") == source,
        "docs/reference/api/rust.md does not show api/client/examples/guide.rs"
    );
    let mesh = Mesh::start(Options::default()).unwrap();
    let example = mesh.programs().path("examples/guide");
    assert!(
        example.is_file(),
        "{} is not there: cargo test builds it",
        example.display()
    );
    let printed = ended_well(client_command(&mesh, mesh.scratch(), &example), "the example");
    assert_eq!(&printed, of("text"));
    mesh.stop().unwrap();
}

/// The page on shards: runs curl, then Python and Rust on the namespace that curl created.
#[test]
#[cfg_attr(missing = "api", ignore = "needs api")]
fn shard_examples_match_the_guide() {
    let clients = clients("api");
    let mesh = Mesh::start(stable_leader()).unwrap();
    let stubs = mesh.scratch();
    std::os::unix::fs::symlink(root().join("proto"), stubs.join("proto")).unwrap();
    type_page(&mesh, &clients, "shards.md");
    let made: Vec<String> = typed("python.md")
        .into_iter()
        .map(|(command, _)| command)
        .filter(|command| command.contains("stubs") && !command.starts_with("export"))
        .collect();
    let file = stubs.join("stubs.sh");
    fs::write(&file, made.join("\n")).unwrap();
    let mut shell = client_command(&mesh, &clients, Path::new("bash"));
    shell.arg("-e").arg(&file);
    ended_well(shell, "the stubs");
    let blocks = blocks("shards.md");
    let said_after = |language: &str| {
        let at = blocks.iter().position(|block| block.0 == language).unwrap();
        assert_eq!(
            blocks[at + 1].0,
            "text",
            "the page does not say what the {language} example prints"
        );
        (&blocks[at].1, &blocks[at + 1].1)
    };
    let (program, said) = said_after("python");
    let file = stubs.join("shards.py");
    fs::write(&file, program).unwrap();
    let mut python = client_command(&mesh, &clients, &clients.join("bin/python"));
    python.arg(&file);
    assert_eq!(&ended_well(python, "the Python example"), said);
    let (program, said) = said_after("rust");
    let source = fs::read_to_string(root().join("api/client/examples/shards.rs")).unwrap();
    assert!(
        *program == source,
        "docs/reference/api/shards.md does not show api/client/examples/shards.rs"
    );
    let example = mesh.programs().path("examples/shards");
    assert!(
        example.is_file(),
        "{} is not there: cargo test builds it",
        example.display()
    );
    assert_eq!(
        &ended_well(client_command(&mesh, mesh.scratch(), &example), "the Rust example"),
        said
    );
    mesh.stop().unwrap();
}

#[test]
#[cfg_attr(missing = "api", ignore = "needs api")]
fn rebalancer_examples_print_what_the_guide_shows() {
    let clients = clients("api");
    let mesh = Mesh::start(stable_leader()).unwrap();
    type_page(&mesh, &clients, "rebalancer.md");
    mesh.mesh(["audit", "export", "trail.jsonl"]).ok().unwrap();
    mesh.mesh(["audit", "verify", "--file", "trail.jsonl"]).ok().unwrap();
    mesh.stop().unwrap();
}

#[test]
fn documented_output_matches_with_wildcards() {
    assert!(
        matches_documented("a…c", "abc")
            && matches_documented("ac", "ac")
            && matches_documented("a…", "abc")
            && matches_documented("…c", "abc")
    );
    assert!(!matches_documented("a…c", "abd") && !matches_documented("ab", "abc") && !matches_documented("b…", "abc"));
    assert!(!matches_documented("a…x…c", "abc"));
    assert!(typed("rest.md").len() > 20 && typed("rest.md").iter().any(|(_, said)| said.contains('…')));
}
