# shellcheck shell=bash
# The steps of ./check that build the programs and run the tests.

PROGRAMS=${MESHKIT_BIN_DIR:-$TARGET_DIR/debug}
PATH_WITHOUT_NEEDS=$PATH
# These unit tests need Python, so they have a step of their own.
SDK_COMPARISON=peer::tests::python::
# These end-to-end tests have long steps of their own.
CONTRACT_TESTS=docs::openapi::
UPGRADE_TESTS=release::upgrade::

# Prints the number of tests that a step runs at once. Steps run in two lanes, so that makes two tests for each core.
test_threads() {
    local lane_count=1
    [[ $is_parallel == no ]] || lane_count=2
    echo "${MESHKIT_TEST_THREADS:-$((2 * $(nproc) / lane_count))}"
}

# Succeeds if the running step has the tests that a quick step leaves to the long run.
wants_long_tests() { [[ $step == more-* ]]; }

# step_more STEP
step_more() { call_function "$1"; }

# choose_tests STEP: reads the names of a step's Rust tests, and prints those that belong to the running step.
choose_tests() {
    local all=$log/$step.all long=$log/$step.long
    sort >"$all"
    sed -n "s/^$1 //p" scripts/check/long-tests.txt | sort >"$long"
    if comm -13 "$all" "$long" | grep . >&2; then
        echo "check: scripts/check/long-tests.txt names these tests, which $1 does not have" >&2
        return 1
    fi
    if wants_long_tests; then cat "$long"; else comm -23 "$all" "$long"; fi
}

# test_names CRATES TARGETS: prints the names of compiled tests.
test_names() { run_compiled "$@" --list | sed -n 's/: test$//p'; }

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
step_test() { test_names "meshkit-$1" 'lib|bin|it' | sed "/^$SDK_COMPARISON/d" | run_chosen "meshkit-$1" 'lib|bin|it'; }

step_simulation() { compiled_test meshkit-chaos simulation --skip long::; }

# step_e2e SUBJECT
step_e2e() {
    test_names meshkit-e2e e2e | grep "^$1::" | grep -vE "^($CONTRACT_TESTS|$UPGRADE_TESTS)" | run_chosen meshkit-e2e e2e
}

# run_chosen CRATES TARGETS: reads the names of tests, and runs those that belong to the running step.
run_chosen() {
    local names
    choose_tests "${step#more-}" >"$log/$step.names" || return
    mapfile -t names <"$log/$step.names"
    [[ ${#names[@]} -gt 0 ]] || { echo "check: $step has no tests" >&2 && return 1; }
    compiled_test "$@" --test-threads "$(test_threads)" --exact "${names[@]}"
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
    for name in MESHKIT_BIN_DIR MESHKIT_{MISSING,TOLERATE_REPORTS} PROPTEST_{RNG_SEED,CASES} MESHKIT_TRACE{S,_SEED} MESHKIT_CONTRACT_{SEED,EXAMPLES}; do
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
step_pytest() { pytest_chosen api/python; }

# Runs `mesh agent` and `mesh proxy` with real services.
step_agent() {
    list_missing typescript isolation mounts seaweedfs bubblewrap
    pytest_chosen agent/tests
}

pytest_in() {
    needs sdk
    count_pytest scripts/python.sh -m pytest "$1"
}

# Runs tests in several processes, each with its own mesh and its own ports.
pytest_side_by_side() {
    PYTEST_ADDOPTS="${PYTEST_ADDOPTS:-} --numprocesses $(test_threads) --dist worksteal --durations 20" pytest_in "$1"
}

# Runs the tests that belong to the running step. The mark `long` leaves a test to the long run.
pytest_chosen() {
    local marks='not long'
    ! wants_long_tests || marks=long
    PYTEST_ADDOPTS="-m '$marks'" pytest_side_by_side "$1"
}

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

# The tests of the web console, in Chromium. The long run has the files named `*.long.spec.ts`.
step_browser() {
    local code=0 output=$log/$step.output choice=--grep-invert passed failed skipped where name
    needs console chromium
    if wants_long_tests; then
        needs glewlwyd nginx
        choice=--grep
    fi
    MESHKIT_BIN=$PROGRAMS TMPDIR=$log FORCE_COLOR=0 limited scripts/console.sh test "$choice" '[.]long[.]spec' 2>&1 |
        tee "$output" || code=$?
    read -r passed failed skipped < <(awk '/^  [0-9]+ [a-z]+/ { n[$2] = $1 } END { print n["passed"] + 0, n["failed"] + 0, n["skipped"] + 0 }' "$output")
    while read -r _ _ where _ name; do
        name=${name%% ─*}
        failure "$name" "scripts/console.sh test ${where%:*}" \
            "$(grep -EA 2 '^  [0-9]+\) ' "$output" | grep -FA 2 "$name" | sed -n '3s/^ *//p')"
    done < <(sed -n '/^  [0-9]* failed$/,/^  [0-9]/ { /^    \[/p }' "$output")
    while ((skipped-- > 0)); do skip "a test of the console" "see the output of the step $step"; done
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
