//! The file of finished seeds: one line each, with the name of the code, scenario, command, seed, milliseconds and verdict.

use std::{
    fmt,
    fs::File,
    io::{self, Read, Write},
    path::Path,
    time::Duration,
};

/// A finished simulation.
pub(super) struct Entry {
    pub scenario: String,
    /// The program's arguments, without the seed.
    pub command: String,
    pub seed: u64,
    /// Its duration in real time.
    pub time: Duration,
    pub verdict: String,
}

impl Entry {
    pub fn has_held(&self) -> bool {
        self.verdict == "held"
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} --seed {}: {}", self.command, self.seed, self.verdict)
    }
}

/// The entries of one version of the code, and the locked file that new ones are appended to.
pub(super) struct Ledger {
    file: File,
    code: String,
    entries: Vec<Entry>,
}

impl Ledger {
    pub fn open(path: &Path, code: &str) -> io::Result<Self> {
        let failed = |reason: &dyn fmt::Display| io::Error::other(format!("cannot use {}: {reason}", path.display()));
        let opened = File::options().read(true).append(true).create(true).open(path);
        let mut file = opened.map_err(|error| failed(&error))?;
        file.try_lock().map_err(|_| failed(&"another run has locked it"))?;
        let mut text = String::new();
        file.read_to_string(&mut text).map_err(|error| failed(&error))?;
        let (complete, torn) = text.split_at(text.rfind('\n').map_or(0, |end| end + 1));
        let mut entries = Vec::new();
        for (line, number) in complete.trim_start_matches('\u{feff}').lines().zip(1..) {
            let (of, entry) = parse(line).ok_or_else(|| failed(&format!("line {number} is not a finished seed")))?;
            entries.extend((of == code).then_some(entry));
        }
        // A run that was killed while writing leaves a part of a line. Its seed runs again.
        if !torn.is_empty() {
            if complete.is_empty() && !torn.starts_with(code) {
                return Err(failed(&"line 1 is not a finished seed"));
            }
            file.set_len(complete.len() as u64)?;
        }
        Ok(Self {
            file,
            code: code.to_owned(),
            entries,
        })
    }

    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub fn add(&mut self, entry: Entry) -> io::Result<()> {
        let Entry {
            scenario,
            command,
            seed,
            time,
            verdict,
        } = &entry;
        let code = &self.code;
        let ms = time.as_millis();
        let line = format!("{code}\t{scenario}\t{command}\t{seed}\t{ms}\t{verdict}\n");
        self.file.write_all(line.as_bytes())?;
        self.entries.push(entry);
        Ok(())
    }
}

fn parse(line: &str) -> Option<(&str, Entry)> {
    let [code, scenario, command, seed, ms, verdict] = line.split('\t').collect::<Vec<_>>().try_into().ok()?;
    let entry = Entry {
        scenario: scenario.to_owned(),
        command: command.to_owned(),
        seed: seed.parse().ok()?,
        time: Duration::from_millis(ms.parse::<u32>().ok()?.into()),
        verdict: verdict.to_owned(),
    };
    Some((code, entry))
}
