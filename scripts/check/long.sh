# shellcheck shell=bash
# The steps of `./check long`. Their seeds come from the commit, so each commit tries new ones and a failure repeats.
#
# - MESHKIT_LONG_SEED: the first seed, instead of the commit's.
# - MESHKIT_LONG_SIZE: multiplies the amount of work (10).

size=${MESHKIT_LONG_SIZE:-10}
PROGRESS=$TARGET_DIR/long
SIMULATOR=$TARGET_DIR/simulation/meshkit-chaos

first_seed() {
    local commit
    if [[ -n ${MESHKIT_LONG_SEED:-} ]]; then
        echo "$MESHKIT_LONG_SEED"
    else
        commit=$(git rev-parse HEAD) && echo $((16#${commit:0:7}))
    fi
}

# Sets `seed`, and says how to repeat the running step.
choose_seed() {
    seed=$(first_seed)
    printf 'repeat: '
    echo "MESHKIT_LONG_SEED=$seed MESHKIT_LONG_SIZE=$size ./check $step" | tee "$log/$step.repeat"
}

# Prints a name for the working files: the commit, and a checksum of the uncommitted changes.
code_name() {
    local commit changes
    commit=$(git rev-parse --short=12 HEAD)
    changes=$({ git diff HEAD && git ls-files -z --others --exclude-standard | xargs -0r cat; } | cksum)
    echo "$commit-${changes%% *}"
}

# The code is named before the build, so a later edit gets no credit. $PASSED-STEP holds the result of a step that has passed.
if is_chosen "${LONG_STEPS[@]}"; then
    CODE=$(code_name)
    PASSED=$PROGRESS/passed-$CODE-$(first_seed)-$size
    mkdir -p "$PROGRESS"
fi

# run_and_record STEP...: runs the chosen steps, and records their latest results for `resume`.
run_and_record() {
    local name
    for name in "$@"; do
        is_chosen "$name" || continue
        run "$name"
        grep "^$name"$'\t'ok "$log/results" >"$PASSED-$name" || true
    done
}

# resume STEP...: runs the steps that have not yet passed. The others count as they did.
resume() {
    local name
    for name in "$@"; do
        if grep -s . "$PASSED-$name" >>"$log/results"; then
            printf '\n== %s\npassed in an earlier run: ./check %s repeats it\n' "$name" "$name"
        else
            run_and_record "$name"
        fi
    done
}

# Builds the optimised simulator. Fails unless its seeds replay in the dev build, which its reports name.
build_simulator() {
    local arguments=(services --seed "$(first_seed)" --trace) trace=$log/$step.trace
    cargo_build --profile simulation -p meshkit-chaos
    "$SIMULATOR" "${arguments[@]}" >"$trace" || true
    [[ -s $trace ]] || { echo "check: meshkit-chaos ${arguments[*]} printed nothing" >&2 && return 1; }
    cmp "$trace" <("$PROGRAMS/meshkit-chaos" "${arguments[@]}") ||
        { echo "check: meshkit-chaos ${arguments[*]} differs between the profiles dev and simulation" >&2 && return 1; }
}

# Fails unless a test or an invariant catches every planted bug. Each seed has its own deadline.
step_plants() {
    build_simulator
    check_tested_plants && "$SIMULATOR" plants --jobs "$(nproc)"
}

# Fails unless the test of each such bug passes without it, and fails with it.
check_tested_plants() {
    local plants plant test output
    plants=$("$PROGRAMS/meshkit-chaos" tested-plants) || return
    while read -r plant test; do
        cargo_test --lib --test it -- --exact "$test" </dev/null || return
        output=$(MESHKIT_PLANT=$plant limited cargo test --locked --workspace --lib --test it -- --exact "$test" \
            </dev/null 2>&1) || true
        grep -qxF "test $test ... FAILED" <<<"$output" || { echo "check: $test missed $plant" >&2 && return 1; }
        echo "$test caught $plant"
    done <<<"$plants"
}

# The simulation's other fixed seeds.
step_seeds() { cargo_test --test simulation long::; }

# The property tests, with other cases.
step_properties() {
    choose_seed
    PROPTEST_RNG_SEED=$seed cargo_test --lib --test it -- --skip "$SDK_COMPARISON"
}

step_fuzz() {
    choose_seed
    limited scripts/fuzz.sh $((size * 100000)) "$seed"
}

# Runs new seeds of all scenarios. Its record lets it continue after an interruption.
step_campaign() {
    choose_seed
    build_simulator
    "$SIMULATOR" campaign --record "$PROGRESS/seeds-$seed.tsv" --commit "$CODE" --from "$seed" \
        --count $((size * 50)) --minutes $((size * 10)) --jobs "$(nproc)"
}

step_traces() {
    choose_seed
    MESHKIT_TRACE_SEED=$seed MESHKIT_TRACES=$((size * 300)) step_sdks
}

# Runs all workloads under all nemeses, on built programs. The run itself lists what it lacks a tool for.
step_live() {
    local out=$TARGET_DIR/live-faults code=0 name why
    choose_seed
    for name in namespaces released sdk; do have "$name" || true; done
    rm -rf "$out"
    limited "$PROGRAMS/meshkit-jepsen-style-tests" run --seed "$seed" --seconds $((size * 60)) --out "$out" || code=$?
    while IFS=$'\t' read -r name why; do skip "live $name" "$why"; done <"$out/skipped.tsv"
    conclude "$code" $((code == 0)) $((code != 0))
}

# Makes 1,000 splits and merges under kills and elections, on built programs.
step_elastic() {
    choose_seed
    resize_under_faults $((size * 100)) "$seed" kill-leader,kill-member
}

# Runs services with the habits of real servers under agents, on a store that checks no tokens.
# The agent of 0.3.0 is the control: it must lose updates.
step_habits() {
    local out=$TARGET_DIR/live-habits failed=0 run
    needs namespaces released sdk
    choose_seed
    rm -rf "$out"
    run=("$PROGRAMS/meshkit-jepsen-style-tests" run --workloads habits --seed "$seed")
    limited "${run[@]}" --seconds $((size * 18)) --out "$out/current" || failed=1
    limited "${run[@]}" --seconds 60 --released-agents --out "$out/released" >/dev/null || true
    if ! grep '^VIOLATION *no lost update' "$out/released/verdict.txt" | sed -n '1s/^VIOLATION/control  /p' | grep .; then
        echo "check: the agent of 0.3.0 lost no update; see $out/released" >&2
        failed=$((failed + 1))
    fi
    conclude $((failed > 0)) $((2 - failed)) "$failed"
}

# Restores the mesh from backups while shards split and merge, on built programs.
step_restores() {
    choose_seed
    resize_under_faults $((size * 30)) "$seed" restore,kill-member
}

step_deploys() { pytest_in agent/tests/deploys.py; }

# Gives agents streams, faults and a hot key, and checks where the shards go.
step_loads() { pytest_in agent/tests/loads.py; }

# Compares status, alerts and `mesh why` with the clients' view, in outages and in harmless events.
step_outages() {
    needs prometheus
    pytest_in agent/tests/outages.py::test_operator_sees_what_clients_saw
}

# Runs each recipe of docs/services/recipes.md as printed, and with a planted mistake.
step_recipes() {
    needs haproxy recipes
    pytest_in agent/tests/recipes.py
}

step_gateways() {
    needs nginx haproxy traefik typescript
    pytest_in agent/tests/gateways.py
}

# Compares generated requests on their way through nginx and through agents.
step_differences() {
    needs nginx typescript
    pytest_in agent/tests/differences.py
}

# Sends generated requests to the REST API.
step_contract() {
    needs contract
    choose_seed
    MESHKIT_CONTRACT_SEED=$seed MESHKIT_CONTRACT_EXAMPLES=$((size * 3)) cargo_test --test e2e "$CONTRACT_TEST"
}

# Upgrades from the latest release under load, rolls back, and upgrades again.
step_upgrade() { cargo_test --test e2e "$UPGRADE_TEST"; }

# Isolates a hot key in a new fleet, with default settings.
step_hotkey() { cargo_test --test e2e "$HOT_KEY_TEST"; }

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

# Upgrades, damages and restores the Helm chart's cluster, on the real image. Each file has its own API server and deadline.
step_chart() {
    local file code=0
    needs "${CLUSTER_NEEDS[@]}" debian released
    if have buildah; then
        export MESHKIT_IMAGE=$log/image
        limited scripts/package/image.sh "$PROGRAMS" "$MESHKIT_IMAGE"
    else
        skip "chart image" "$(why_missing buildah)"
    fi
    for file in upgrades losses migration read_only regions platforms; do
        count_pytest tests/kubernetes/run.sh "tests/kubernetes/test_$file.py" || code=$?
    done
    return "$code"
}
