# shellcheck shell=bash
# The seeds of the long steps, and the record of their passes. Both depend only on a step's inputs: a failure repeats
# until an input changes, and a pass counts until then.
#
# - MESHKIT_LONG_SEED: the first seed of all steps, instead of those from their inputs.
# - MESHKIT_LONG_SIZE: multiplies the amount of work (10).

size=${MESHKIT_LONG_SIZE:-10}
PROGRESS=$TARGET_DIR/long

# first_seed STEP
first_seed() { echo "${MESHKIT_LONG_SEED:-$((16#$(inputs_checksum "$1" | cut -c 1-7)))}"; }

# Sets `seed`, and says how to repeat the running step.
choose_seed() {
    seed=$(first_seed "$step")
    printf 'repeat: '
    echo "MESHKIT_LONG_SEED=$seed MESHKIT_LONG_SIZE=$size ./check $step" | tee "$log/$step.repeat"
}

# pass_file STEP: prints the file that holds the step's result, if it has passed with today's inputs, seed and size.
pass_file() { echo "$PROGRESS/passed-$1-$(inputs_checksum "$1")-$(first_seed "$1")-$size"; }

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
