# shellcheck shell=bash
# Names the steps of ./check, and decides which of them run side by side. A new step also needs a list in inputs.txt.

# These take seconds and need no build. If one fails, nothing else runs.
FIRST=(format tidy)
# Two groups of quick lints, which take about as long and share no tool.
LINTS=(python docs)
TOOL_LINTS=(scripts typescript console workflows alerts dependencies advisories)

# Each step test-CRATE runs the unit and integration tests of the crate meshkit-CRATE. These have no real clock.
COMPUTING_CRATES=(test-{statemachine,statemachine-serving,proto,api-input,api-manual,api-records,agent-databases,chaos})
WAITING_CRATES=(test-{api-server,api-client,raft,replication,cli,node,api-quic,jepsen-style-tests,controllers,agent,bench})
WAITING_CRATES+=(test-{api-https,fleet,harness,raft-rocksdb})
CRATE_TESTS=("${COMPUTING_CRATES[@]}" "${WAITING_CRATES[@]}")
# Each step e2e-SUBJECT runs a folder of tests/e2e. In each group the slowest steps come first, so that its lanes end together.
END_TO_END_TESTS=(e2e-{services,cluster,regions,storage,shards,release,transport,auth,watch,docs,cli})
PROGRAM_TESTS=(agent pytest browser outage resizes fencing readme)

QUICK_STEPS=("${FIRST[@]}" "${LINTS[@]}" "${TOOL_LINTS[@]}" build compile "${CRATE_TESTS[@]}" doctests sdks simulation)
QUICK_STEPS+=("${END_TO_END_TESTS[@]}" "${PROGRAM_TESTS[@]}" tour lint rustdoc)

# Long steps with a simulated clock, those that need about one core, and those that need the whole machine.
SIMULATED=(campaign seeds plants traces properties observer)
LOADED=(elastic habits databases restores outages contract upgrade hotkey wires fuzz)
BUSY=(live benchmarks)
# These two groups and the recipes mostly wait, each for about as long.
AGENTS=(deploys loads gateways differences)
INSTALLS=(packages kubernetes chart)
LONG_STEPS=(simulator "${SIMULATED[@]}" "${LOADED[@]}" "${AGENTS[@]}" "${INSTALLS[@]}" recipes "${BUSY[@]}")

# The steps that run tests/e2e, whose build depends on the tools that this machine lacks.
USES_E2E=("${END_TO_END_TESTS[@]}" contract upgrade hotkey wires)

# Tests must not run against old programs, so this adds the steps that build them.
choose_prerequisites() {
    if is_due campaign plants; then
        chosen+=(simulator)
        # A pass does not show that the program is still there.
        forget_result simulator
    fi
    if is_due "${CRATE_TESTS[@]}" "${USES_E2E[@]}" sdks simulation seeds plants properties observer traces; then chosen+=(compile); fi
    if is_due compile "${PROGRAM_TESTS[@]}" "${LONG_STEPS[@]}"; then chosen+=(build); fi
}

# Fetches tools while the build runs, so that no test waits for a download.
prepare() {
    run "${TOOL_LINTS[@]}"
    if is_due "${USES_E2E[@]}"; then list_missing "${TEST_NEEDS[@]}"; fi
    if is_due fencing; then list_missing postgresql redis; fi
    if is_due browser; then list_missing chromium glewlwyd nginx; fi
}

# cargo holds the build folder's lock while it compiles, so the steps that call it share one lane.
run_compiling_steps() {
    run tour doctests
    when_idle run lint rustdoc
}

# Tests with real clocks mostly wait, and have priority. Two lanes of them keep about three quarters of the cores busy,
# and more would make them late. Each lane helps the other once it has finished its own steps.
# Lints and simulations use the processor time that is left.
run_quick_tests() {
    local others=("${PROGRAM_TESTS[@]}" "${WAITING_CRATES[@]}")
    lane run "${END_TO_END_TESTS[@]}" "${others[@]}"
    lane run "${others[@]}" "${END_TO_END_TESTS[@]}"
    lane run_compiling_steps
    lane when_idle run simulation "${COMPUTING_CRATES[@]}" sdks
    wait_for_lanes
}

run_simulated_steps() {
    run simulator
    if has_passed simulator; then run "${SIMULATED[@]}"; fi
}

run_long_tests() {
    lane when_idle run_simulated_steps
    run "${LOADED[@]}"
    lane run "${AGENTS[@]}"
    lane run "${INSTALLS[@]}"
    run recipes
    wait_for_lanes
    run "${BUSY[@]}"
}

run_in_order() {
    run "${FIRST[@]}"
    has_passed "${FIRST[@]}" || return 0

    lane run "${LINTS[@]}"
    lane prepare
    run build
    wait_for_lanes
    if is_due "${USES_E2E[@]}"; then list_missing "${TEST_NEEDS[@]}" released; fi
    run compile
    has_passed build compile || return 0

    # The compiler leaves gigabytes to be written back, which would stall the fsync calls of the first tests.
    if is_chosen compile; then sync; fi
    run_quick_tests
    run_long_tests
}
