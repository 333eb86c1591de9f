# shellcheck shell=bash
# The steps of ./check that build the programs and run the tests.

PROGRAMS=${MESHKIT_BIN_DIR:-$TARGET_DIR/debug}
PATH_WITHOUT_NEEDS=$PATH
# Tests that mostly wait run on more threads than there are cores.
WAITING_THREADS=${MESHKIT_TEST_THREADS:-$((2 * $(nproc)))}
# These unit tests need Python, so they have a step of their own.
SDK_COMPARISON=peer::tests::python::
# Each of these end-to-end tests takes a core for over a minute, so `./check long` runs it.
CONTRACT_TEST=docs::openapi::
UPGRADE_TEST=release::upgrade::rolling_upgrade_
HOT_KEY_TEST=services::elastic::hot_key_is_isolated_and_shared_with_the_default_
WIRES_TEST=transport::verbs::every_verb_over_every_wire

step_build() {
    build_programs
}

# Compiles all tests in one cargo command, which keeps every core busy. Lists them as "CRATE FOLDER TARGET PROGRAM".
step_compile() {
    on_huge_pages cargo test --locked --workspace --no-run --message-format json-render-diagnostics >"$log/artifacts"
    awk -f scripts/check/test-programs.awk "$log/artifacts" >"$log/test-programs"
}

# Only tidy's own few dependencies are compiled for it.
step_tidy() { cargo_test --test tidy && tests/tidy/check_summary.sh; }
step_doctests() { cargo_test --doc; }

# step_test CRATE
step_test() {
    local threads=$WAITING_THREADS
    if is_among "$step" "${COMPUTING_CRATES[@]}"; then threads=$(nproc); fi
    compiled_test "meshkit-$1" 'lib|bin|it' --test-threads "$threads" --skip "$SDK_COMPARISON"
}

step_simulation() { compiled_test meshkit-chaos simulation --skip long::; }

# step_e2e SUBJECT
step_e2e() {
    local names
    # A filter would also match the subject's name inside another subject.
    mapfile -t names < <(run_compiled meshkit-e2e e2e --list | sed -n "s/^\($1::.*\): test$/\1/p" |
        grep -vE "^($CONTRACT_TEST|$UPGRADE_TEST|$HOT_KEY_TEST|$WIRES_TEST)")
    [[ ${#names[@]} -gt 0 ]] || { echo "check: tests/e2e/$1 has no tests" >&2 && return 1; }
    compiled_test meshkit-e2e e2e --test-threads "$WAITING_THREADS" --exact "${names[@]}"
}

# run_compiled CRATES TARGETS ARGUMENT...: runs test programs as `cargo test` would, but without waiting for cargo's lock.
# CRATES and TARGETS are regular expressions. A target is `lib`, `bin` or the name of an integration test.
run_compiled() {
    local code=0 crate folder target program
    while IFS=$'\t' read -r crate folder target program; do
        [[ $crate =~ ^($1)$ && $target =~ ^($2)$ ]] || continue
        # cargo-results.awk reads this line.
        if is_among "$target" lib bin; then echo "     Running unittests ($program)"; else echo "     Running tests ($program)"; fi
        (cd "$folder" && PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1} limited "$program" "${@:3}" </dev/null) || code=$?
    done <"$log/test-programs"
    return "$code"
}

# compiled_test CRATES TARGETS ARGUMENT...: runs and counts tests that the step `compile` has built.
compiled_test() { count_rust run_compiled "$@"; }

# cargo_test ARGUMENT...: builds, runs and counts tests.
cargo_test() { count_rust limited cargo test --locked --workspace --no-fail-fast --color never "$@"; }

# count_rust COMMAND...: runs a command that prints what `cargo test` does, and counts its tests. An ignored test counts as skipped.
count_rust() {
    local code=0 output=$log/$step.output passed failed name why target filter
    "$@" 2>&1 | tee "$output" || code=$?
    {
        read -r passed failed
        while IFS=$'\t' read -r name target why; do
            # rustdoc splits a filter at spaces, so a doctest is chosen by its file.
            [[ $target == --doc ]] && filter=${name%% *} || filter="--exact $name"
            failure "$name" "$(test_variables)cargo test --workspace $target -- $filter" "$why"
        done
    } < <(awk -f scripts/check/cargo-results.awk "$output")
    while read -r name why; do
        [[ $why != needs\ * ]] || why=$(why_missing "${why#needs }")
        skip "$name" "${why:-ignored without a reason}"
    done < <(sed -nE 's/^test (.*) \.\.\. ignored,?/\1 /p' "$output")
    conclude "$code" "$passed" "$failed"
}

# Prints the variables that this run has set for its tests, as the start of a command.
test_variables() {
    local name
    [[ $PATH == "$PATH_WITHOUT_NEEDS" ]] || printf "PATH=%q\$PATH " "${PATH%"$PATH_WITHOUT_NEEDS"}"
    for name in MESHKIT_BIN_DIR MESHKIT_MISSING PROPTEST_RNG_SEED MESHKIT_TRACE{S,_SEED} MESHKIT_CONTRACT_{SEED,EXAMPLES}; do
        [[ -z ${!name:-} ]] || printf '%s=%q ' "$name" "${!name}"
    done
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
step_pytest() { pytest_side_by_side api/python; }

# Runs `mesh agent` and `mesh proxy` with real services.
step_agent() {
    list_missing typescript isolation mounts released litestream seaweedfs
    pytest_side_by_side agent/tests
}

# Kills a service under a real Prometheus. `./check long` runs the other outages.
step_outage() {
    needs prometheus
    pytest_in agent/tests/outages.py::test_dead_service_alerts_only_its_team
}

# Runs the recipes of docs/services/fencing.md against real stores.
step_fencing() {
    needs postgresql redis
    pytest_in agent/tests/fencing.py
}

pytest_in() {
    needs sdk
    count_pytest scripts/python.sh -m pytest "$1"
}

# Runs tests in several processes, each with its own mesh and its own ports.
pytest_side_by_side() { PYTEST_ADDOPTS="--numprocesses $WAITING_THREADS --dist worksteal --durations 20" pytest_in "$1"; }

# count_pytest COMMAND... TESTS: runs a command that takes pytest's options, and counts its tests.
count_pytest() {
    local code=0 output=$log/$step.output where why
    local -A failed_tests=()
    MESHKIT_BIN=$PROGRAMS limited "$@" -q -rpfEs --no-fold-skipped --basetemp "$log/$step-files" 2>&1 |
        tee "$output" || code=$?
    while read -r _ where why; do skip "$where" "$why"; done < <(grep '^SKIPPED ' "$output")
    # A test whose fixture fails too is listed twice.
    while read -r _ why; do
        where=${why%% - *} why=${why#"$where"}
        [[ -n ${failed_tests[$where]:-} ]] || failure "$where" "$(test_variables)${*:1:$#-1} ${where@Q}" "${why# - }"
        failed_tests[$where]=yes
    done < <(grep -E '^(FAILED|ERROR) [^ ]*\.py' "$output")
    conclude "$code" "$(grep -c '^PASSED ' "$output")" "${#failed_tests[@]}"
}

# Plays generated traces in the Rust and the Python SDK, and compares their decisions.
step_sdks() {
    needs sdk
    compiled_test meshkit-api-client lib "$SDK_COMPARISON"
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
    local code=0 output=$log/browser.output passed failed skipped where name
    needs console chromium glewlwyd nginx
    MESHKIT_BIN=$PROGRAMS TMPDIR=$log FORCE_COLOR=0 limited scripts/console.sh test 2>&1 | tee "$output" || code=$?
    read -r passed failed skipped < <(awk '/^  [0-9]+ [a-z]+/ { n[$2] = $1 } END { print n["passed"] + 0, n["failed"] + 0, n["skipped"] + 0 }' "$output")
    while read -r _ _ where _ name; do
        name=${name%% ─*}
        failure "$name" "scripts/console.sh test ${where%:*}" \
            "$(grep -EA 2 '^  [0-9]+\) ' "$output" | grep -FA 2 "$name" | sed -n '3s/^ *//p')"
    done < <(sed -n '/^  [0-9]* failed$/,/^  [0-9]/ { /^    \[/p }' "$output")
    while ((skipped-- > 0)); do skip "a test of the console" "see the output of the step browser"; done
    conclude "$code" "$passed" "$failed"
}

# Runs every snippet of the README as printed.
step_readme() {
    needs isolation sdk
    limited scripts/readme.sh "$PROGRAMS" "$log/readme"
}

# Runs the whole guided tour on free ports, in a temporary folder.
step_tour() {
    limited ./demo --exit --base-port 0 --data-dir "$log/demo"
}
