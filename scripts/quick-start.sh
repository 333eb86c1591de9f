#!/usr/bin/env bash
# Runs a page's `console` and `python` blocks as printed, in order, in one shell in the current folder.
#
#   quick-start.sh PAGE [ROOT]
#
# The page is README.md or docs/install.md. Each line of output that it shows must appear, with any numbers.
# Its `kill -9` must give the key a new owner under a higher token, and its last command must stop everything.
#
# With ROOT, the packages are already unpacked there, and the command that installs them is skipped.
# The callers run this in a PID namespace, so a failure leaves no process behind.
set -euo pipefail
page=$1 unpacked=${2:-}
screen=$PWD/screen.log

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
    [[ $(mesh shards list --namespace orders -o json | grep -o '"owner": *"[^"]\+"' | sort -u | wc -l) -eq $1 ]] &&
        [[ -z $(mesh shards rebalance list --state executing -o name) ]]
}

# Sets owner and token from the router's last line. Succeeds if the control plane has that owner on record.
router_is_current() {
    read -r owner token < <(sed -n 's/.*customer-17 lives on .*(peer \([^,]*\),.* token \([0-9.]*\).*/\1 \2/p' "$screen" | tail -n 1) &&
        mesh shards locate orders customer-17 -o json | grep "\"owner\": *\"$owner\"" >/dev/null
}

owner_differs_from() { router_is_current && [[ $owner != "$1" ]]; }

# is_printed LINE: succeeds if the screen has the line, with any numbers.
is_printed() { tr -d 0-9 <"$screen" | grep -F -- "${1//[0-9]/}" >/dev/null; }

is_all_stopped() { [[ -z $(jobs -pr) ]] && flock --nonblock .meshkit-dev/dev-1/node-1/data/LOCK true; }

type_in() {
    local command=$1
    [[ -z $unpacked ]] || command=${command//\/usr\/share/\"\$unpacked\"/usr/share}
    eval "$command" >>"$screen" 2>&1 </dev/null
    printf '%4d s  $ %s\n' "$SECONDS" "$1"
}

# kill_owner COMMAND: runs the command that kills the key's owner, and checks its effect.
kill_owner() {
    await "five processes share the keys" shared_by 5
    await "the router prints the owner" router_is_current
    killed=$owner
    local old_token=$token
    type_in "$1"
    await "the router prints another owner" owner_differs_from "$killed"
    printf '%s\n' "$old_token" "$token" | sort --check=quiet --unique --version-sort ||
        fail "the token went from $old_token to $token"
    await "four processes share the keys" shared_by 4
}

run_program() {
    timeout 120 python3 -c "$1" >>"$screen" 2>&1 </dev/null
    printf '%4d s  the Python program has ended: %s\n' "$SECONDS" "$(tail -n 1 "$screen")"
}

exec 3>&1
trap '[[ $? -eq 0 ]] || { echo "quick start: the screen ended with:"; tail -n 40 "$screen"; } >&3' EXIT
: >"$screen"
[[ -z $unpacked ]] || export PATH=$unpacked/usr/bin:/usr/bin:/bin PYTHONPATH=$unpacked/usr/lib/python3/dist-packages
mapfile -t lines <"$page"
block='' program='' killed=''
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
    'console:$ kill -9 '*) kill_owner "${line#'$ '}" ;;
    'console:$ '*) type_in "${line#'$ '}" ;;
    console:*) await "the screen has a line like: $line" is_printed "$line" ;;
    esac
done
[[ -n $killed ]] || fail "$page kills no owner: has the form of its blocks changed?"
await "everything has stopped" is_all_stopped
