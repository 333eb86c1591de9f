//! Reads from the store what the machines have left there.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use harness::{Mesh, S3Server};

use super::{machines::set_environment, services::Key};
use crate::Result;

/// Prints the ids in a database's rows, unless SQLite finds damage.
const PRINT_ROWS: &str = "
import sqlite3, sys
database = sqlite3.connect(sys.argv[1])
problems = database.execute('PRAGMA integrity_check').fetchall()
assert problems == [('ok',)], problems
print([note for (note,) in database.execute('SELECT id FROM notes ORDER BY rowid')])
";

/// Returns the interpreter itself, because a version manager's wrapper would slow each start of a key.
pub(super) fn find_python() -> Result<PathBuf> {
    let path = output_of(Command::new("python3").args(["-c", "import sqlite3, sys; print(sys.executable)"]))?;
    Ok(path.trim().into())
}

/// Gets a key's database as an operator does, and checks its integrity. Returns the ids in its rows.
pub(super) fn fetch_table(key: Key, mesh: &Mesh, store: &S3Server, python: &Path, out: &Path) -> Result<Vec<usize>> {
    let file = out.join(format!("{}-{}.db", key.service.name, key.name));
    let mut get = mesh.programs().command("mesh");
    set_environment(&mut get, mesh.programs());
    get.env("MESH_RUN_DIR", mesh.scratch()).env("TMPDIR", mesh.scratch());
    get.args(["databases", "get", "--force", key.name]).arg(&file);
    output_of(get.args(["--store", &store.url(key.service.name)]))?;

    let rows = output_of(Command::new(python).args(["-c", PRINT_ROWS]).arg(&file))?;
    Ok(serde_json::from_str(&rows).map_err(|error| harness::Error::new(format!("cannot read the rows: {error}")))?)
}

/// Returns the number of copies that a key's latest run has begun.
pub(super) fn copies_of_latest_run(key: Key, store: &S3Server) -> Result<u64> {
    let folder = format!("{}/keys/{}", key.service.name, key.name);
    let Some(run) = store.list(&folder)?.into_iter().max() else {
        return Ok(0);
    };

    let copies = store.list(&format!("{folder}/{run}"))?;
    Ok(copies.iter().filter_map(|copy| copy.parse().ok()).max().unwrap_or(0))
}

fn output_of(command: &mut Command) -> Result<String> {
    let problem = match command.stdin(Stdio::null()).output() {
        Ok(output) if output.status.success() => return Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    Err(harness::Error::new(format!("{} has failed: {problem}", command.get_program().display())).into())
}
