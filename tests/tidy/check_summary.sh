#!/usr/bin/env bash
# Runs the steps and the summary of ./check on tests that fail on purpose, and compares the summary's end.
set -euo pipefail
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/../.."
unset "${!MESHKIT_@}" PROPTEST_RNG_SEED
TARGET_DIR=target LONG_STEPS=()
. scripts/check/steps.sh
. scripts/check/tests.sh

cat >"$log/Cargo.toml" <<'END'
package = { name = "planted", edition = "2024" }
lib = { path = "lib.rs" }
test = [{ name = "e2e", path = "e2e.rs" }]
workspace = {}
END
echo '#[test] fn passes() {} #[test] #[should_panic] fn is_calm() {}' >"$log/lib.rs"
cat >"$log/e2e.rs" <<'END'
#[test] fn passes() {}
#[test] fn reruns() {
    assert!(std::env::var("INNER").is_err(), "the cause");
    let mut inner = std::process::Command::new(std::env::current_exe().unwrap());
    let output = inner.arg("reruns").env("INNER", "1").output().unwrap();
    println!("{}a node's log", String::from_utf8_lossy(&output.stdout));
    panic!("the inner run failed");
}
END
cargo generate-lockfile --quiet --offline --manifest-path "$log/Cargo.toml"

chosen=(rust python other)
step_rust() { PROPTEST_RNG_SEED=7 cargo_test --manifest-path "$log/Cargo.toml" --target-dir "$log/target" --tests; }
step_python() {
    limited() { printf '%s\n' 'PASSED a.py::one' 'FAILED a.py::two[x y] - assert 1 - 1' 'ERROR a.py::two[x y]' && false; }
    PATH=/tool:$PATH count_pytest python -m pytest a.py
}
step_other() { MESHKIT_TEST_TIMEOUT=0.1 limited sleep 60 2>&1; }
run rust python other >/dev/null

diff - <(summarize rust python other | sed '/^== summary/,/^all /d; /^$/d') <<'END'
FAILED is_calm
    PROPTEST_RNG_SEED=7 cargo test --workspace --lib --bins -- --exact is_calm
FAILED reruns: the cause
    PROPTEST_RNG_SEED=7 cargo test --workspace --test e2e -- --exact reruns
FAILED a.py::two[x y]: assert 1 - 1
    PATH=/tool:$PATH python -m pytest 'a.py::two[x y]'
FAILED the step other: it timed out
    ./check other
3 passed, 4 failed, 0 skipped
END
