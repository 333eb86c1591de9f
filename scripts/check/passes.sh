# shellcheck shell=bash
# The seeds of the long steps, and the record of their passes. A pass counts until the step's inputs or its seed change.
#
# - MESHKIT_LONG_SEED: the first seed of all steps, instead of the fixed ones in seeds.txt. Such seeds are untried,
#   so the run tolerates a wrong or vague report of the mesh, and lists it. Only safety fails it.
# - MESHKIT_LONG_SIZE: multiplies the amount of work (10).

size=${MESHKIT_LONG_SIZE:-10}
PROGRESS=$TARGET_DIR/long
# The flag of the simulator and the live suite. Property tests take it from MESHKIT_TOLERATE_REPORTS.
TOLERANCE=${MESHKIT_LONG_SEED:+--tolerate-reports}

# first_seed STEP: prints nothing for a step that has no seed.
first_seed() { echo "${MESHKIT_LONG_SEED:-$(sed -n "s/^$1 //p" scripts/check/seeds.txt)}"; }

# seeds_name STEP: tells runs with different seeds apart. A run that tolerates reports never counts for one that does not.
seeds_name() { echo "${MESHKIT_LONG_SEED:+new}$(first_seed "$1")"; }

# Sets `seed`, and says how to repeat the running step.
choose_seed() {
    seed=$(first_seed "$step")
    [[ -n $seed ]] || { echo "check: scripts/check/seeds.txt has no seed for $step" >&2 && return 1; }
    printf 'repeat: '
    echo "${MESHKIT_LONG_SEED:+MESHKIT_LONG_SEED=$seed }MESHKIT_LONG_SIZE=$size ./check $step" | tee "$log/$step.repeat"
}

# listing_tolerated COMMAND...: runs a command, and copies the wrong reports that it has tolerated into the summary.
listing_tolerated() {
    local code=0 output=$log/$step.judged
    "$@" | tee "$output" || code=$?
    sed -n "s/^tolerated  */wrong report in $step, which fails no run with new seeds: /p" "$output" >>"$log/warnings"
    return "$code"
}

# pass_file STEP: prints the file that holds the step's result, if it has passed with today's inputs, seed and size.
pass_file() { echo "$PROGRESS/passed-$1-$(inputs_checksum "$1")-$(seeds_name "$1")-$size"; }

has_passed_before() { [[ -s $(pass_file "$1") ]]; }

# Counts each long step that has passed before as it did then, so that it does not run again.
reuse_passes() {
    local name
    for name in "${LONG_STEPS[@]}"; do
        has_passed_before "$name" || continue
        cat "$(pass_file "$name")" >>"$log/results"
        echo "$name has passed with these inputs: ./check $name repeats it"
    done
}

# record_pass STEP: records a long step's latest result. A failure or a skip erases an earlier pass.
record_pass() {
    mkdir -p "$PROGRESS"
    grep "^$1"$'\t'ok "$log/results" >"$(pass_file "$1")" || true
}
