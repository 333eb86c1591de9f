# shellcheck shell=bash
# Runs the steps of ./check, alone or in parallel, and adds up their results. A step is a function named step_NAME.
# Steps run in subshells, so they report through files in $log.

log=$(mktemp -d "${TMPDIR:-/tmp}/meshkit-check.XXXXXX")
touch "$log/results" "$log/skips" "$log/warnings"
lanes=()
trap 'stop_trees "${lanes[@]}"; rm -rf "$log"' EXIT
trap 'exit 130' INT TERM

# stop_trees PID...: ends these processes and their descendants.
stop_trees() {
    local pid children
    for pid in "$@"; do
        mapfile -t children < <(pgrep -P "$pid")
        kill "$pid" 2>/dev/null || true
        stop_trees "${children[@]}"
    done
}

# count PASSED FAILED: adds to the tests of the running step. A step without tests counts as one check.
count() { echo "$1 $2" >>"$log/$step.tests"; }

# skip WHAT REASON: records a check that did not run. With CI=true that fails the run, unless .ci/allowed-skips.txt
# lists WHAT.
skip() { printf '%s\t%s\t%s\n' "$step" "$1" "${2//$'\n'/ }" >>"$log/skips"; }

# failure NAME COMMAND [CAUSE]: records a failed test for the summary, with the command that repeats it.
failure() { printf 'FAILED %s%.200s\n    %s\n' "$1" "${3:+: $3}" "$2" >>"$log/$step.failed"; }

# run STEP...: runs and times those of the steps that were chosen. A failure does not stop the later ones.
run() {
    local step started code word passed failed
    for step in "$@"; do
        is_chosen "$step" || continue
        printf '\n== %s\n' "$step"
        started=$SECONDS code=0 word=ok passed=1 failed=0
        # Not `step || code=$?`, which would switch `set -e` off inside the step.
        set +e
        (set -e && "step_$step") </dev/null
        code=$?
        set -e
        if [[ -f $log/$step.tests ]]; then
            read -r passed failed < <(awk '{ p += $1; f += $2 } END { print p, f }' "$log/$step.tests")
        elif [[ $code -ne 0 ]] || grep -q "^$step"$'\t'"$step"$'\t' "$log/skips"; then
            passed=0
        fi
        ! grep -q "^$step"$'\t' "$log/skips" || word=$([[ $passed -eq 0 ]] && echo skipped || echo 'some skipped')
        if [[ $code -ne 0 || $failed -gt 0 ]]; then
            word=FAILED failed=$((failed > 0 ? failed : 1))
            [[ -f $log/$step.failed ]] || failure "the step $step" "$(cat "$log/$step.repeat" 2>/dev/null || echo "./check $step")" \
                "$([[ $code -ne 124 ]] || echo 'it timed out')"
        fi
        printf '%s\t%s\t%d\t%d\t%d\n' "$step" "$word" $((SECONDS - started)) "$passed" "$failed" >>"$log/results"
    done
}

# lane COMMAND...: runs a command in the background. wait_for_lanes prints its output.
# Steps that the user named run one after the other, so that their output appears at once.
lane() {
    if [[ $is_parallel == no ]]; then
        ("$@")
        return
    fi
    "$@" >"$log/lane-${#lanes[@]}" 2>&1 &
    lanes+=($!)
}

# when_idle COMMAND...: runs a command on the processor time that the other lanes leave. Use it only in a lane.
when_idle() {
    local pid=$BASHPID
    renice -n 19 -p "$pid" >/dev/null
    "$@"
}

wait_for_lanes() {
    local i
    for i in "${!lanes[@]}"; do
        wait "${lanes[i]}" || true
        cat "$log/lane-$i"
    done
    lanes=()
}

# keep_outputs FOLDER: copies what the test runners printed.
keep_outputs() {
    mkdir -p "$1"
    find "$log" -maxdepth 1 -name '*.output' -exec cp {} "$1" \;
}

has_passed() { ! is_chosen "$1" || grep -q "^$1"$'\t'"ok" "$log/results"; }

# summarize STEP...: prints the results, and fails if a step failed or gave no result, or if CI skipped something.
summarize() {
    local name what word seconds good bad why passed=0 failed=0
    cat "$log/warnings"
    printf '\n== summary\n'
    for name in "$@"; do
        is_chosen "$name" || continue
        IFS=$'\t' read -r _ word seconds good bad < <(grep "^$name"$'\t' "$log/results") || word='NOT RUN' seconds=0 good=0 bad=1
        printf '%-14s %-13s %5d s %6d passed\n' "$name" "$word" "$seconds" "$good"
        passed=$((passed + good)) failed=$((failed + bad))
    done
    printf '%-28s %5d s (steps overlap)\n' all "$SECONDS"
    while IFS=$'\t' read -r name what why; do
        if [[ ${CI:-} == true ]] && ! WHAT="$what: " awk 'index($0, ENVIRON["WHAT"]) == 1 { f = 1 } END { exit !f }' .ci/allowed-skips.txt; then
            echo "FAILED, because CI may skip only what .ci/allowed-skips.txt lists: $what: $why"
            failed=$((failed + 1))
        else
            echo "skipped: $what: $why"
        fi
    done <"$log/skips" >"$log/verdicts"
    cat "$log/verdicts"
    for name in "$@"; do [[ ! -f $log/$name.failed ]] || cat "$log/$name.failed"; done
    printf '%d passed, %d failed, %d skipped\n' "$passed" "$failed" "$(grep -c '^skipped' "$log/verdicts")"
    [[ $failed -eq 0 ]]
}
