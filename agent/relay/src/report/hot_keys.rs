//! Finds the keys with the most requests, in bounded memory (Misra and Gries, 1982).

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use tokio::time::Instant;

/// A count is too low by at most the number of all requests divided by this.
const KEYS_MAX: usize = 1_000;
const KEY_BYTES_MAX: usize = 256;
const SHOWN_MAX: usize = 20;
const PERIOD: Duration = Duration::from_secs(30);

/// The requests and the text of each key, by its hash. A secret key has no text.
type Counts = BTreeMap<u64, (u64, Option<Vec<u8>>)>;

pub(super) struct HotKeys {
    since: Instant,
    current: Counts,
    previous: Counts,
}

impl HotKeys {
    pub fn new(since: Instant) -> Self {
        Self {
            since,
            current: Counts::new(),
            previous: Counts::new(),
        }
    }

    fn advance(&mut self, now: Instant) {
        if now >= self.since + 2 * PERIOD {
            *self = Self::new(now);
        } else if now >= self.since + PERIOD {
            (self.since, self.previous) = (self.since + PERIOD, std::mem::take(&mut self.current));
        }
    }

    pub fn add(&mut self, now: Instant, hash: u64, key: Option<&[u8]>) {
        self.advance(now);
        let first = || (0, key.map(|key| key[..key.len().min(KEY_BYTES_MAX)].to_vec()));
        self.current.entry(hash).or_insert_with(first).0 += 1;
        if self.current.len() > KEYS_MAX {
            self.current.retain(|_, (count, _)| {
                *count -= 1;
                *count > 0
            });
        }
    }

    /// Returns a table of the last one or two periods.
    pub fn table(&mut self, now: Instant) -> String {
        self.advance(now);
        let mut sums = BTreeMap::new();
        for (hash, (count, key)) in self.previous.iter().chain(&self.current) {
            sums.entry(hash).or_insert((0, key)).0 += count;
        }
        let mut rows = Vec::from_iter(sums);
        rows.sort_by_key(|(_, (count, _))| Reverse(*count));
        let mut table = "REQUESTS  HASH              KEY".to_owned();
        for (hash, (count, key)) in rows.into_iter().take(SHOWN_MAX) {
            let shown = match key {
                Some(key) => format!("{:?}", String::from_utf8_lossy(key)),
                None => "(secret)".to_owned(),
            };
            table += &format!("\n{count:<8}  {hash:016x}  {shown}");
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hot_key_is_found_among_many_in_bounded_memory_and_is_forgotten() {
        let now = Instant::now();
        let mut keys = HotKeys::new(now);
        for hash in 1..50_000 {
            keys.add(now, hash, Some(&[b'x'; 4_096]));
            if hash % 100 == 0 {
                keys.add(now, 0, Some(b"hot\n"));
            }
            assert!(keys.current.len() <= KEYS_MAX);
        }
        let mut texts = keys.current.values().filter_map(|(_, key)| key.as_ref());
        assert!(texts.all(|key| key.len() <= KEY_BYTES_MAX));
        assert!(keys.table(now + PERIOD).lines().nth(1).unwrap().ends_with(r#""hot\n""#));
        assert_eq!(keys.table(now + 2 * PERIOD).lines().count(), 1);
    }
}
