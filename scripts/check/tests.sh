# shellcheck shell=bash
# The steps of ./check that build the programs and run the tests.

PROGRAMS=$TARGET_DIR/debug
# These unit tests need Python, so they have a step of their own.
SDK_COMPARISON=peer::tests::python::
# Each of these end-to-end tests takes a core for over a minute, so `./check long` runs it.
CONTRACT_TEST=docs::openapi::
UPGRADE_TEST=release::upgrade::rolling_upgrade_

step_build() {
    build_programs
}

# Compiles all tests in one cargo command, which keeps every core busy.
step_compile() {
    on_huge_pages cargo test --locked --workspace --no-run
}

step_tidy() { cargo_test --test tidy; }
step_test() { cargo_test --lib --bins --test it -- --skip "$SDK_COMPARISON"; }
step_doctests() { cargo_test --doc; }
step_simulation() { cargo_test --test simulation -- --skip long::; }

# Tests that start programs mostly wait, so they run on more threads than there are cores.
step_e2e() {
    cargo_test --test e2e -- --test-threads "${MESHKIT_TEST_THREADS:-$((2 * $(nproc)))}" \
        --skip "$CONTRACT_TEST" --skip "$UPGRADE_TEST"
}

# cargo_test ARGUMENT...: runs Rust tests, and counts them. An ignored test counts as skipped.
cargo_test() {
    local code=0 output=$log/$step.output passed failed name why
    limited cargo test --locked --workspace --no-fail-fast "$@" 2>&1 | tee "$output" || code=$?
    read -r passed failed < <(awk '/^test result:/ { p += $4; f += $6 } END { print p + 0, f + 0 }' "$output")
    while read -r name why; do
        [[ $why != needs\ * ]] || why=$(why_missing "${why#needs }")
        skip "$name" "${why:-ignored without a reason}"
    done < <(sed -nE 's/^test (.*) \.\.\. ignored,?/\1 /p' "$output")
    # Repeats the failures above the summary, because long logs get cut.
    awk '/^---- .* ----$/ { left = 40 } /^test result:/ { left = 0 } left-- > 0' "$output" >>"$log/failures"
    conclude "$code" "$passed" "$failed"
}

# limited COMMAND...: runs tests under a deadline.
limited() {
    timeout --verbose --kill-after=30 "${MESHKIT_TEST_TIMEOUT:-3000}" "$@"
}

# conclude CODE PASSED FAILED: counts a runner's tests. Fails if the runner did, or if it ran none.
conclude() {
    count "$2" "$3"
    [[ $(($2 + $3)) -gt 0 ]] || { echo "check: no test ran" >&2 && return 1; }
    return "$1"
}

# The tests of the Python package.
step_pytest() { pytest_in api/python; }

# Runs `mesh agent` and `mesh proxy` with real services.
step_agent() { pytest_in agent/tests; }

step_gateways() {
    needs nginx haproxy traefik typescript
    pytest_in agent/tests/gateways.py
}

pytest_in() {
    needs sdk
    count_pytest scripts/python.sh -m pytest "$1"
}

# count_pytest COMMAND...: runs a command that takes pytest's options, and counts its tests.
count_pytest() {
    local code=0 output=$log/$step.output where why
    MESHKIT_BIN=$PROGRAMS limited "$@" -q -rpfEs --no-fold-skipped --basetemp "$log/$step-files" 2>&1 |
        tee "$output" || code=$?
    while read -r _ where why; do skip "$where" "$why"; done < <(grep '^SKIPPED ' "$output")
    grep -E '^(FAILED|ERROR) [^ ]*\.py' "$output" >>"$log/failures" || true
    conclude "$code" "$(grep -c '^PASSED ' "$output")" "$(grep -cE '^(FAILED|ERROR) [^ ]*\.py' "$output")"
}

# Plays generated traces in the Rust and the Python SDK, and compares their decisions.
step_sdks() {
    needs sdk
    cargo_test --lib "$SDK_COMPARISON"
}

# Splits and merges shards under traffic, kills and elections. `./check long` makes more of them.
step_resizes() { resize_under_faults 150 1 kill-leader,kill-member; }

# resize_under_faults COUNT SEED NEMESES
resize_under_faults() {
    local code=0
    needs sdk
    rm -rf "${TARGET_DIR:?}/live-$step"
    limited "$PROGRAMS/meshkit-jepsen-style-tests" run --workloads elastic --nemeses "$3" \
        --seconds 0 --resizes "$1" --seed "$2" --out "$TARGET_DIR/live-$step" || code=$?
    conclude "$code" $((code == 0)) $((code != 0))
}

# The tests of the web console, in Chromium.
step_browser() {
    local code=0 output=$log/browser.output passed failed skipped
    needs console chromium
    MESHKIT_BIN=$PROGRAMS TMPDIR=$log FORCE_COLOR=0 limited scripts/console.sh test 2>&1 | tee "$output" || code=$?
    read -r passed failed skipped < <(awk '/^  [0-9]+ [a-z]+/ { n[$2] = $1 } END { print n["passed"] + 0, n["failed"] + 0, n["skipped"] + 0 }' "$output")
    while ((skipped-- > 0)); do skip "a test of the console" "see the output of the step browser"; done
    conclude "$code" "$passed" "$failed"
}

# Runs every snippet of the README as printed.
step_readme() {
    needs isolation sdk
    limited scripts/readme.sh "$PROGRAMS" "$log/readme"
}

# Packages the built programs, and runs the quick start from the unpacked files.
step_packages() {
    needs debian isolation sdk
    limited scripts/package/test.sh "$PROGRAMS" "$log/packages"
}

# Renders and validates the Helm chart. Then installs it under a real API server, with pods as local processes.
step_kubernetes() {
    local validator
    needs helm schemas
    validator=$(schemas)
    scripts/manifests.sh --check
    PATH=$validator/bin:$PATH PYTHONPATH=$validator limited python3 -B tests/kubernetes/rendering.py
    count 1 0
    needs "${CLUSTER_NEEDS[@]}"
    count_pytest tests/kubernetes/run.sh tests/kubernetes/test_joining.py
}

# Runs the whole guided tour on free ports, in a temporary folder.
step_tour() {
    limited ./demo --exit --base-port 0 --data-dir "$log/demo"
}
