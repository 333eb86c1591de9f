//! A small mutation fuzzer for parsers and decoders. It makes inputs by changing valid samples slightly.
//!
//! A crate's test passes its targets to [`run`]. `scripts/fuzz.sh` runs the targets of all crates with millions of
//! inputs. `MESHKIT_FUZZ_INPUTS` overrides the test's number of inputs, and `MESHKIT_FUZZ_SEED` sets the seed. A
//! failure prints the seed and the input.
//!
//! Only for tests: failures are panics.
#![allow(clippy::print_stdout, clippy::print_stderr, clippy::expect_used)]

/// Tokens with a special meaning in some format.
const WORDS: [&str; 34] = [
    "",
    "*",
    "\"",
    "\\",
    "..",
    "/",
    ":",
    "%",
    "%2F",
    "%3a",
    "%00",
    "%zz",
    "?",
    "&",
    "=",
    ",",
    "!=",
    " ",
    "\u{0}",
    "\u{7f}",
    "\u{feff}",
    "\u{10ffff}",
    "null",
    "true",
    "-1",
    "1e309",
    "9007199254740993",
    "18446744073709551616",
    "{",
    "}",
    "[",
    "{\"id\":\"p\"}",
    "2026-11-21T00:00:00Z",
    "99999999999999999999s",
];

/// A small random generator (Steele, Lea, Flood: "Fast splittable pseudorandom number generators").
#[derive(Debug, Clone)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator. Equal seeds give equal sequences.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next number.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: usize) -> usize {
        (self.next() % (bound.max(1) as u64)) as usize
    }

    /// Returns a random element of a non-empty slice.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len())]
    }
}

/// Returns a random sample with one to four mutations.
pub fn mutate_sample(rng: &mut Rng, samples: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = rng.pick(samples).clone();
    for _ in 0..1 + rng.below(4) {
        let at = rng.below(bytes.len() + 1);
        match rng.below(8) {
            0 => bytes.truncate(at),
            1 => {
                if let Some(byte) = bytes.get_mut(at) {
                    *byte ^= 1 << rng.below(8);
                }
            }
            2 => {
                if let Some(byte) = bytes.get_mut(at) {
                    *byte = *rng.pick(&[0, 1, 0x7f, 0x80, 0xfa, 0xfb, 0xfc, 0xfd, 0xff]);
                }
            }
            3 => bytes.insert(at, rng.next() as u8),
            4 => {
                let word = rng.pick(&WORDS).as_bytes();
                bytes.splice(at..at, word.iter().copied());
            }
            5 => {
                let end = (at + 1 + rng.below(8)).min(bytes.len());
                bytes.drain(at..end);
            }
            6 => {
                let other = rng.pick(samples);
                let from = rng.below(other.len());
                let end = (from + 1 + rng.below(32)).min(other.len());
                let part = other.get(from..end).unwrap_or_default().to_vec();
                bytes.splice(at..at, part);
            }
            _ => {
                let end = (at + 1 + rng.below(16)).min(bytes.len());
                let part = bytes[at..end].to_vec();
                bytes.splice(at..at, part);
            }
        }
    }
    bytes
}

/// A parser under test, with shared context `S`.
pub struct Target<S> {
    /// Its name in failure messages.
    pub name: &'static str,
    /// Returns the valid samples to mutate.
    pub samples: fn(&S) -> &Vec<Vec<u8>>,
    /// Parses one input and asserts on the result.
    pub read: fn(&S, &mut Rng, &[u8]),
}

impl<S> Target<S> {
    /// Creates a target.
    pub const fn new(name: &'static str, samples: fn(&S) -> &Vec<Vec<u8>>, read: fn(&S, &mut Rng, &[u8])) -> Self {
        Self { name, samples, read }
    }
}

/// A guard that prints the input if the target panics.
#[derive(Debug)]
pub struct PanicReporter<'a> {
    /// The seed of the run.
    pub seed: u64,
    /// The target's name.
    pub target: &'static str,
    /// The input.
    pub bytes: &'a [u8],
}

impl Drop for PanicReporter<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "seed {}: {} failed at {:?}",
                self.seed,
                self.target,
                String::from_utf8_lossy(self.bytes)
            );
            eprintln!("as bytes: {:?}", self.bytes);
        }
    }
}

/// Returns the number of inputs and the seed from the environment. The defaults are `inputs` and 1.
///
/// # Panics
/// A variable is not a number.
#[must_use]
pub fn inputs_and_seed(inputs: u64) -> (u64, u64) {
    let number =
        |name: &str, otherwise| std::env::var(name).map_or(otherwise, |number| number.parse().expect("a number"));
    (number("MESHKIT_FUZZ_INPUTS", inputs), number("MESHKIT_FUZZ_SEED", 1))
}

/// Feeds mutated inputs to the targets in turn: `inputs` in total, unless the environment overrides it.
///
/// # Panics
/// A target panics.
pub fn run<S>(samples: &S, targets: &[Target<S>], inputs: u64) {
    let (inputs, seed) = inputs_and_seed(inputs);
    let mut rng = Rng::new(seed);
    for (_, target) in (0..inputs).zip(targets.iter().cycle()) {
        let bytes = mutate_sample(&mut rng, (target.samples)(samples));
        let guard = PanicReporter {
            seed,
            target: target.name,
            bytes: &bytes,
        };
        (target.read)(samples, &mut rng, guard.bytes);
    }
    println!("{inputs} inputs to {} targets, seed {seed}", targets.len());
}
