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
    PROPTEST_RNG_SEED=$seed cargo_test --lib --test it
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

# Checks the history of clients of real nodes, while leaders are killed.
step_registers() {
    choose_seed
    (cd "$log" && limited "$PROGRAMS/meshkit-jepsen-style-tests" run --seed "$seed")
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
