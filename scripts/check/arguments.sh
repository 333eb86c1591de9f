# shellcheck shell=bash
# Turns the arguments of ./check into the chosen steps.

reuses_passes=no
# The long steps that `./check changed` has found affected. It names them, and does not run them.
affected_long=()

usage_error() {
    echo "check: $*" >&2
    exit 2
}

# Prints the chosen steps and the affected long ones, each in a line.
list_steps() {
    local name
    for name in "${chosen[@]}" "${affected_long[@]}"; do
        if is_among "$name" "${LONG_STEPS[@]}"; then
            echo "$name (long)"
        elif is_among "$name" "${RELEASE_STEPS[@]}"; then
            echo "$name (release)"
        else
            echo "$name"
        fi
    done
}

# choose_changed [COMMIT]
choose_changed() {
    local affected name
    [[ $# -le 1 ]] || usage_error "cannot check the work since several commits: name one, or none for the upstream branch"
    affected_since "${1:-$(default_base)}" >"$log/affected"
    mapfile -t affected <"$log/affected"

    for name in "${QUICK_STEPS[@]}"; do
        if is_among "$name" "${affected[@]}"; then chosen+=("$name"); fi
    done
    for name in "${LONG_STEPS[@]}"; do
        if is_among "$name" "${affected[@]}"; then affected_long+=("$name"); fi
    done
}

# choose_named NAME...: chooses steps and groups of steps.
choose_named() {
    local name
    for name in "$@"; do
        case $name in
        long) chosen+=("${LONG_STEPS[@]}") reuses_passes=yes ;;
        changed) usage_error "cannot combine changed with other steps: run ./check changed [COMMIT] on its own" ;;
        test) chosen+=("${CRATE_TESTS[@]}") ;;
        more) chosen+=("${MORE_TESTS[@]}") ;;
        e2e) chosen+=("${END_TO_END_TESTS[@]}") ;;
        *)
            is_among "$name" "${QUICK_STEPS[@]}" "${LONG_STEPS[@]}" "${RELEASE_STEPS[@]}" ||
                usage_error "cannot run '$name': there is no such step. ./check --list names the steps, and ./check --help explains them."
            chosen+=("$name")
            ;;
        esac
    done
}

# read_arguments ARGUMENT...: sets `chosen`. Exits after --help or --list.
read_arguments() {
    local argument words=() only_lists=no
    for argument in "$@"; do
        case $argument in
        -h | --help) sed -n '2,/^set/s/^# \{0,1\}//p' check && exit 0 ;;
        --list) only_lists=yes ;;
        -*) usage_error "cannot use the option '$argument': there are only --list and --help" ;;
        *) words+=("$argument") ;;
        esac
    done

    if [[ ${words[0]:-} == changed ]]; then
        choose_changed "${words[@]:1}"
    elif [[ ${#words[@]} -gt 0 ]]; then
        choose_named "${words[@]}"
    else
        chosen=("${QUICK_STEPS[@]}")
        [[ $only_lists == no ]] || chosen+=("${LONG_STEPS[@]}" "${RELEASE_STEPS[@]}")
    fi

    [[ $only_lists == no ]] || { list_steps && exit 0; }
    [[ ${#chosen[@]} -eq 1 ]] || is_parallel=yes
}

# Tells which of the affected long steps have yet to pass with the changed inputs.
name_long_steps() {
    local name open=()
    for name in "${affected_long[@]}"; do has_passed_before "$name" || open+=("$name"); done
    [[ ${#open[@]} -eq 0 ]] || printf '\nYour work can also affect long steps, which did not run:\n    ./check %s\n' "${open[*]}"
}
