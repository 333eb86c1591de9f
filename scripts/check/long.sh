# shellcheck shell=bash
# The steps of `./check long`. Their seeds come from the commit, so each commit tries new ones and a failure repeats.
#
# - MESHKIT_LONG_SEED: the first seed, instead of the commit's.
# - MESHKIT_LONG_SIZE: multiplies the amount of work (10).

size=${MESHKIT_LONG_SIZE:-10}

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
    echo "repeat: MESHKIT_LONG_SEED=$seed MESHKIT_LONG_SIZE=$size ./check $step"
}

# The simulation's planted bugs, and its other fixed seeds.
step_plants() { cargo_test --test simulation long::; }

# The property tests, with other cases.
step_properties() {
    choose_seed
    PROPTEST_RNG_SEED=$seed cargo_test --lib --test it -- --skip "$SDK_COMPARISON"
}

step_fuzz() {
    choose_seed
    limited scripts/fuzz.sh $((size * 100000)) "$seed"
}

step_seeds() { simulate seeds --from $((size * 10)); }
step_rebalances() { simulate rebalance --seed "$size"; }
step_regions() { simulate regions --seed $(((size + 4) / 5)) --all; }

# simulate SCENARIO SEED_FLAG COUNT [FLAG...]
simulate() {
    choose_seed
    limited "$PROGRAMS/meshkit-chaos" "$1" "$2" "$seed" --count "$3" --jobs "$(nproc)" "${@:4}"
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

# Sends generated requests to the REST API.
step_contract() {
    choose_seed
    MESHKIT_CONTRACT_SEED=$seed MESHKIT_CONTRACT_EXAMPLES=$((size * 3)) cargo_test --test e2e docs::openapi::
}

# Updates the manifests' pods under Kubernetes' real controllers.
step_rollout() {
    needs schemas isolation sdk kubernetes
    manifest_test rollout.py
}
