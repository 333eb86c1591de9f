//! The file with the seed that catches each planted bug. It is read at run time, so a new seed needs no build.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

const HEAD: &str = "# The seed that catches each planted bug. `meshkit-chaos plants --search` writes this file.\n";

/// The seeds by the names of their bugs.
pub struct StoredSeeds {
    path: PathBuf,
    seeds: BTreeMap<String, u64>,
}

impl StoredSeeds {
    /// Reads the file.
    ///
    /// # Errors
    /// It cannot be read, or has a line that is neither a comment nor a name with a seed.
    pub fn read(path: &Path) -> io::Result<Self> {
        let failed = |reason: String| io::Error::other(format!("cannot read {}: {reason}", path.display()));
        let text = fs::read_to_string(path).map_err(|error| failed(error.to_string()))?;

        let mut seeds = BTreeMap::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (name, seed) = parse(line).ok_or_else(|| failed(format!("`{line}` is not a name and a seed")))?;
            seeds.insert(name.to_owned(), seed);
        }
        Ok(Self {
            path: path.to_owned(),
            seeds,
        })
    }

    pub(super) fn get(&self, name: &str) -> Option<u64> {
        self.seeds.get(name).copied()
    }

    /// Writes a new seed at once, so that an interrupted search keeps what it has found.
    pub(super) fn store(&mut self, name: &str, seed: u64) -> io::Result<()> {
        if self.seeds.insert(name.to_owned(), seed) == Some(seed) {
            return Ok(());
        }
        let lines = Vec::from_iter(self.seeds.iter().map(|(name, seed)| format!("{name} {seed}\n")));
        fs::write(&self.path, HEAD.to_owned() + &lines.concat())
    }
}

fn parse(line: &str) -> Option<(&str, u64)> {
    let (name, seed) = line.split_once(' ')?;
    Some((name, seed.parse().ok()?))
}
