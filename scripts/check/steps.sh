# shellcheck shell=bash
# Runs the steps of ./check, alone or in parallel, and adds up their results.
# The step NAME is the function step_NAME, and the step NAME-PART is that function with the argument PART.
# Steps run in subshells, so they report through files in $log.

log=$(mktemp -d "${TMPDIR:-/tmp}/meshkit-check.XXXXXX")
touch "$log/results" "$log/skips" "$log/warnings"
chosen=() lanes=()
# With several steps, each prints its output only if it fails. A single step prints it at once.
is_parallel=no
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

# is_among WORD OTHER...: succeeds if the word is one of the others.
is_among() { [[ $1 != *" "* && " ${*:2} " == *" $1 "* ]]; }

# is_chosen STEP...: succeeds if one of these steps belongs to this run.
is_chosen() {
    local name
    for name in "$@"; do ! is_among "$name" "${chosen[@]}" || return 0; done
    return 1
}

# is_due STEP...: succeeds if one of these steps is chosen, and has no result yet.
is_due() {
    local name
    for name in "$@"; do
        if is_chosen "$name" && ! grep -q "^$name"$'\t' "$log/results"; then return 0; fi
    done
    return 1
}

forget_result() { sed -i "/^$1\t/d" "$log/results"; }

# has_passed STEP...: succeeds if all of these steps that are chosen have passed.
has_passed() {
    local name
    for name in "$@"; do
        ! is_chosen "$name" || grep -q "^$name"$'\t'ok "$log/results" || return 1
    done
}

# count PASSED FAILED: adds to the tests of the running step. A step without tests counts as one check.
count() { echo "$1 $2" >>"$log/$step.tests"; }

# skip WHAT REASON: records a check that did not run. With CI=true that fails the run, unless .ci/allowed-skips.txt
# lists WHAT.
skip() { printf '%s\t%s\t%s\n' "$step" "$1" "${2//$'\n'/ }" >>"$log/skips"; }

# failure NAME COMMAND [CAUSE]: records a failed test for the summary, with the command that repeats it.
failure() { printf 'FAILED %s%.200s\n    %s\n' "$1" "${3:+: $3}" "$2" >>"$log/$step.failed"; }

# run STEP...: runs those of the steps that are due, one after the other. A failure does not stop the later ones.
# Several lanes may be given the same step. The first to reach it runs it.
run() {
    local step
    for step in "$@"; do
        if is_due "$step" && mkdir "$log/$step.taken" 2>/dev/null; then run_step; fi
    done
}

# call_function STEP: calls the function of a step.
call_function() {
    if [[ $1 == *-* ]]; then "step_${1%%-*}" "${1#*-}"; else "step_$1"; fi
}

# Calls the function of the running step, and writes its seconds on the clock and on the processor to a file.
call_step() {
    local TIMEFORMAT='%0R %0U %0S'
    { time { (set -e && call_function "$step") </dev/null 2>&1; }; } 2>"$log/$step.time"
}

run_step() {
    local code
    # Not `call_step || code=$?`, which would switch `set -e` off inside the step.
    set +e
    if [[ $is_parallel == yes ]]; then
        echo "== $step begins"
        call_step >"$log/$step.log"
    else
        printf '\n== %s\n' "$step"
        call_step | tee "$log/$step.log"
    fi
    code=$?
    set -e

    add_result "$code"
    [[ $is_parallel == no ]] || announce_result
    ! is_among "$step" "${LONG_STEPS[@]}" || record_pass "$step"
}

# add_result CODE: adds the line "STEP VERDICT SECONDS PASSED FAILED PROCESSOR_SECONDS" for the step that has ended.
add_result() {
    local code=$1 word=ok passed=1 failed=0 seconds user system
    read -r seconds user system < <(tail -n 1 "$log/$step.time")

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

    printf '%s\t%s\t%d\t%d\t%d\t%d\n' "$step" "$word" "$seconds" "$passed" "$failed" $((user + system)) >>"$log/results"
}

# Prints the verdict of the step that has ended, after its output if it failed. The lock keeps lanes from mixing their lines.
announce_result() {
    local word seconds
    IFS=$'\t' read -r _ word seconds _ < <(grep "^$step"$'\t' "$log/results")
    {
        flock 8
        [[ $word != FAILED ]] || cat "$log/$step.log"
        echo "== $step: $word after $seconds s"
    } 8>"$log/output.lock"
}

# lane COMMAND...: runs a command in the background, until wait_for_lanes. In a run of one step, it runs at once.
lane() {
    if [[ $is_parallel == no ]]; then
        ("$@")
        return
    fi
    "$@" &
    lanes+=($!)
}

# on_half_the_cores COMMAND...: leaves the other cores to the other lanes. Use it only in a lane.
on_half_the_cores() {
    local pid=$BASHPID cores
    if [[ $is_parallel == yes ]]; then
        cores=$(python3 -c 'import os; cores = sorted(os.sched_getaffinity(0)); print(*cores[len(cores) // 2 :], sep=",")')
        taskset --cpu-list --pid "$cores" "$pid" >/dev/null
    fi
    "$@"
}

# when_idle COMMAND...: runs a command on the processor time that the other lanes leave. Use it only in a lane, and never
# for a step with a deadline.
when_idle() {
    local pid=$BASHPID
    renice -n 19 -p "$pid" >/dev/null
    "$@"
}

wait_for_lanes() {
    local pid
    for pid in "${lanes[@]}"; do wait "$pid" || true; done
    lanes=()
}

# keep_outputs FOLDER: keeps the output and the time of each step that has run. Those of the other steps stay.
keep_outputs() {
    local name times=$1/times.tsv
    mkdir -p "$1"
    for name in "${chosen[@]}"; do [[ ! -f $log/$name.log ]] || cp "$log/$name.log" "$1"; done

    {
        printf 'step\tresult\tseconds\tprocessor seconds\n'
        { cut -f 1-3,6 "$log/results" && tail -n +2 "$times" 2>/dev/null; } | awk '!seen[$1]++' | sort -t $'\t' -k 3,3nr || true
    } >"$log/times"
    cp "$log/times" "$times"
}

# summarize STEP...: prints the results, and fails if a step failed or gave no result, or if CI skipped something.
summarize() {
    local name what word seconds good bad why passed=0 failed=0 not_run=()
    cat "$log/warnings"
    printf '\n== summary\n'
    for name in "$@"; do
        is_chosen "$name" || continue
        IFS=$'\t' read -r _ word seconds good bad _ < <(grep "^$name"$'\t' "$log/results") || { not_run+=("$name") && continue; }
        printf '%-24s %-13s %5d s %6d passed\n' "$name" "$word" "$seconds" "$good"
        passed=$((passed + good)) failed=$((failed + bad))
    done
    printf '%-38s %5d s (steps overlap)\n' all "$SECONDS"
    [[ ${#not_run[@]} -eq 0 ]] || echo "NOT RUN, because an earlier step failed: ${not_run[*]}"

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
    [[ $failed -eq 0 && ${#not_run[@]} -eq 0 ]]
}
