//! Seeds on which every invariant must hold, every scheduled fault must fire, and coverage must be sufficient.

use crate::{chaos, text};

pub fn holds(seed: u64) {
    let output = chaos(&["run", "--seed", &seed.to_string()]);
    assert!(output.status.success(), "{}", text(&output));
}

macro_rules! seeds {
    ($($name:ident $seed:literal),* $(,)?) => {
        $(
            #[test]
            fn $name() {
                $crate::seeds::holds($seed);
            }
        )*
    };
}

pub(crate) use seeds;

seeds! { seed_0 0 }
