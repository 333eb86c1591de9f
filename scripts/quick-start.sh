#!/usr/bin/env bash
# Runs the `console` and `python` blocks of pages as printed, in order, in one shell in the current folder.
#
#   [UNPACKED=ROOT] quick-start.sh PAGE...
#
# The pages are README.md, or docs/operating/install.md and then README.md. Each line of output that they show must appear, with
# any numbers. Their `kill -9` must give the key a new owner under a higher token, which continues the count.
# The last command must stop everything.
#
# With UNPACKED, the packages are already unpacked there, and the command that installs them is skipped.
# The callers run this in a PID namespace, so a failure leaves no process behind.
set -euo pipefail
unpacked=${UNPACKED:-}
screen=$PWD/screen.log
screen_start=1 # the first byte of the latest command's output

fail() {
    echo "quick start: $*" >&3
    exit 1
}

# await DESCRIPTION COMMAND...: repeats the command until it succeeds.
await() {
    local deadline=$((SECONDS + 180))
    until "${@:2}"; do
        [[ $SECONDS -lt $deadline ]] || fail "timed out waiting until $1"
        sleep 0.2
    done
    printf '%4d s  %s\n' "$SECONDS" "$1"
}

# shared_by N: succeeds if exactly N processes own shards, and no plan still moves them.
shared_by() {
    agents_left "$1" || fail "$1 agents should be running"
    [[ $(mesh shards list --namespace visits -o json | grep -o '"owner": *"[^"]\+"' | sort -u | wc -l) -eq $1 ]] &&
        [[ -z $(mesh shards rebalance list --state executing -o name) ]]
}

# located FIELD: prints a field of the key's shard.
located() { mesh shards locate visits home | sed -n "s/^$1: *//p"; }

latest_output() { tail -c "+$screen_start" "$screen"; }

# expect_line LINE: fails unless the latest command has printed the line, with any numbers.
expect_line() { latest_output | tr -d 0-9 | grep -F -- "${1//[0-9]/}" >/dev/null || fail "no line is like: $1"; }

agents_left() { [[ $(jobs -pr | wc -l) -eq $1 ]]; }

is_all_stopped() { agents_left 0 && flock --nonblock .meshkit-dev/dev-1/node-1/data/LOCK true; }

type_in() {
    local command=$1
    [[ -z $unpacked ]] || command=${command//\/usr\/share/\"\$unpacked\"/usr/share}
    screen_start=$(($(stat -c %s "$screen") + 1))
    eval "$command" >>"$screen" 2>&1 </dev/null
    printf '%4d s  $ %s\n' "$SECONDS" "$1"
}

# ask_agents COMMAND: runs a curl to all agents. One process must count the requests of all that still run, after all earlier ones.
ask_agents() {
    local counts
    await "$agents processes share the keys" shared_by "$agents"
    # curl's exit code 7 means that the last agent has exited.
    type_in "$1 || [[ \$? -eq 7 ]]"
    counts=$(latest_output | sed -n 's/^visit \([0-9]*\) .*/\1/p')
    [[ $counts == "$(seq $((visits + 1)) $((visits + agents)))" ]] || fail "$agents counts should follow $visits"
    visits=$((visits + agents))
}

# kill_owner COMMAND: runs the command that kills the key's owner, and checks its effect.
kill_owner() {
    local old_token started took_ms
    killed=$(located owner) old_token=$(located token) started=$(date +%s%3N)
    type_in "$1"
    await "the key has another owner" has_new_owner
    took_ms=$(($(date +%s%3N) - started))
    # This allows for a busy machine, and is still well below the lease.
    [[ $took_ms -lt 6000 ]] || fail "the key had no owner for $took_ms ms"
    printf '%s\n' "$old_token" "$(located token)" | sort --check=quiet --unique --version-sort ||
        fail "the token has not risen from $old_token"
    await "the owner's agent has exited" agents_left $((--agents))
}

has_new_owner() { [[ $(located owner) == visits-* && $(located owner) != "$killed" ]]; }

run_program() {
    timeout 120 python3 -c "$1" >>"$screen" 2>&1 </dev/null
    printf '%4d s  the Python program has ended: %s\n' "$SECONDS" "$(tail -n 1 "$screen")"
}

exec 3>&1
trap '[[ $? -eq 0 ]] || { echo "quick start: the screen ended with:"; tail -n 40 "$screen"; } >&3' EXIT
: >"$screen"
[[ -z $unpacked ]] || export PATH=$unpacked/usr/bin:/usr/bin:/bin PYTHONPATH=$unpacked/usr/lib/python3/dist-packages
# Joins each line that ends in a backslash with the next.
mapfile -t lines < <(sed -e :a -e '/\\$/{N; s/\\\n *//; ba}' "$@")
block='' program='' killed='' agents=3 visits=0
for line in "${lines[@]}"; do
    # shellcheck disable=SC2016 # The backquotes are Markdown.
    case $block:$line in
    'python:```')
        run_program "$program"
        block='' program=''
        ;;
    *:'```'*) block=${line#'```'} ;;
    python:*) program+=$line$'\n' ;;
    'console:$ sudo apt '*) [[ -n $unpacked ]] || type_in "${line#'$ '}" ;;
    'console:$ '*'pip install'*) [[ ! -d api/python ]] || type_in "${line#'$ '}" ;;
    'console:$ curl '*) ask_agents "${line#'$ '}" ;;
    'console:$ kill -9 '*) kill_owner "${line#'$ '}" ;;
    'console:$ '*) type_in "${line#'$ '}" ;;
    console:*) expect_line "$line" ;;
    esac
done
[[ -n $killed ]] || fail "no page kills an owner: has the form of the blocks changed?"
await "everything has stopped" is_all_stopped
