# shellcheck shell=bash
# Names the steps of ./check, and decides which of them run side by side. A new step also needs a list in inputs.txt.

# These take seconds and need no build. If one fails, nothing else runs.
FIRST=(format tidy)
# Two groups of quick lints, which take about as long and share no tool.
LINTS=(python docs)
TOOL_LINTS=(scripts typescript console workflows alerts dependencies advisories)

# Each step test-CRATE runs the unit and integration tests of the crate meshkit-CRATE.
CRATE_TESTS=(test-{statemachine,api-server,api-client,raft,replication,cli,jepsen-style-tests,chaos,controllers,agent})
CRATE_TESTS+=(test-{agent-keeper,agent-relay,agent-store,agent-supervisor,statemachine-serving,proto,api-input,api-manual,api-records,api-quic,api-https})
CRATE_TESTS+=(test-{node,bench,fleet,harness,raft-rocksdb})
# Each step e2e-SUBJECT runs a folder of tests/e2e. In each group the slowest steps come first, so that its lanes end together.
END_TO_END_TESTS=(e2e-{services,cluster,regions,storage,shards,release,transport,auth,watch,docs,cli})
PROGRAM_TESTS=(agent pytest browser readme)

QUICK_STEPS=("${FIRST[@]}" "${LINTS[@]}" "${TOOL_LINTS[@]}" build compile "${CRATE_TESTS[@]}" doctests sdks simulation)
QUICK_STEPS+=("${END_TO_END_TESTS[@]}" "${PROGRAM_TESTS[@]}" tour lint)

# Each step more-STEP runs the tests that the quick step STEP leaves to the long run.
MORE_END_TO_END_TESTS=("${END_TO_END_TESTS[@]/#/more-}")
MORE_TESTS=(more-{agent,browser,pytest} "${MORE_END_TO_END_TESTS[@]}" more-test-jepsen-style-tests)
# Long steps with a simulated clock, those that mostly wait, and those that need about one core.
COMPUTING=(campaign plants seeds observer traces properties fuzz rustdoc)
WAITING=(chart recipes loads deploys outages kubernetes differences packages gateways fencing)
LOADED=(upgrade databases elastic restores contract)
# Each of these needs the whole machine.
ALONE=(habits folders live)
LONG_STEPS=("${COMPUTING[@]}" "${WAITING[@]}" "${MORE_TESTS[@]}" "${LOADED[@]}" "${ALONE[@]}")
# Only a release runs this step.
RELEASE_STEPS=(benchmarks)

# The steps that run tests/e2e, whose build depends on the tools that this machine lacks.
USES_E2E=("${END_TO_END_TESTS[@]}" "${MORE_END_TO_END_TESTS[@]}" contract upgrade)

# Tests must not run against old programs, so this adds the steps that build them.
choose_prerequisites() {
    if is_due "${CRATE_TESTS[@]}" "${USES_E2E[@]}" more-test-jepsen-style-tests sdks simulation seeds plants properties observer traces; then
        chosen+=(compile)
    fi
    if is_due compile "${PROGRAM_TESTS[@]}" "${LONG_STEPS[@]}" "${RELEASE_STEPS[@]}"; then chosen+=(build); fi
}

# Fetches tools while the build runs, so that no test waits for a download.
prepare() {
    run "${TOOL_LINTS[@]}"
    if is_due "${USES_E2E[@]}"; then list_missing "${TEST_NEEDS[@]}"; fi
    if is_due browser; then list_missing chromium; fi
}

# cargo holds the build folder's lock while it compiles, so the steps that call it share one lane.
# The linter has no deadline, so it can wait for the processor time that the tests leave.
run_compiling_steps() {
    run tour doctests
    when_idle run lint
}

# Two lanes run two tests each at a time. More would make the tests with real clocks late.
# Each lane helps the other once it has finished its own steps.
run_quick_tests() {
    local computing=(simulation sdks "${CRATE_TESTS[@]}")
    lane run "${END_TO_END_TESTS[@]}" "${PROGRAM_TESTS[@]}" "${computing[@]}"
    lane run "${PROGRAM_TESTS[@]}" "${computing[@]}" "${END_TO_END_TESTS[@]}"
    lane run_compiling_steps
    wait_for_lanes
}

# The computing steps get half of the cores while the tests that mostly wait run, and all cores after that.
run_long_tests() {
    # Its build takes every core, which would make other steps late.
    if is_due upgrade chart live benchmarks; then have released || true; fi

    lane on_half_the_cores run "${COMPUTING[@]}"
    lane run "${WAITING[@]}"
    lane run "${WAITING[@]}" "${MORE_TESTS[@]}"
    run "${WAITING[@]}" "${MORE_TESTS[@]}" "${COMPUTING[@]}"
    wait_for_lanes

    lane run "${LOADED[@]}"
    run "${LOADED[@]}"
    wait_for_lanes

    run "${ALONE[@]}" "${RELEASE_STEPS[@]}"
}

run_in_order() {
    run "${FIRST[@]}"
    has_passed "${FIRST[@]}" || return 0

    lane run "${LINTS[@]}"
    lane prepare
    run build
    wait_for_lanes
    if is_due "${USES_E2E[@]}"; then list_missing "${TEST_NEEDS[@]}"; fi
    run compile
    has_passed build compile || return 0

    # The compiler leaves gigabytes to be written back, which would stall the fsync calls of the first tests.
    if is_chosen compile; then sync; fi
    run_quick_tests
    run_long_tests
}
