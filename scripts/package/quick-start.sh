#!/usr/bin/env bash
# Runs the README's quick start in the current folder, kills the key's owner, and checks that the router's answer changes.
#
#   quick-start.sh README [ROOT]
#
# With ROOT, the packages are already unpacked there, and the command that installs them is skipped.
# test.sh and clean-debian.sh run this in a PID namespace, so a failure leaves no process behind.
set -euo pipefail
readme=$1 unpacked=${2:-}
screen=$PWD/screen.log

# await DESCRIPTION COMMAND...: repeats the command until it succeeds.
await() {
    local deadline=$((SECONDS + 180))
    until "${@:2}"; do
        if [[ $SECONDS -ge $deadline ]]; then
            echo "quick start: timed out waiting until $1" >&2
            exit 1
        fi
        sleep 0.5
    done
    printf '%4d s  %s\n' "$SECONDS" "$1"
}

# Prints the number of shards of each owner.
shard_counts() {
    mesh --context .meshkit-dev/context.toml shards list --namespace orders -o json | grep -o '"owner": *"[^"]\+"' | sort | uniq -c
}

# shared_by N: succeeds if exactly N processes own shards.
shared_by() { [[ $(shard_counts | wc -l) -eq $1 ]]; }

routed_peer() { sed -n 's/.*customer-17 lives on .*(peer \([^,]*\),.*/\1/p' "$screen" | tail -n 1; }

# Succeeds if the router last printed the owner that the control plane has on record.
router_is_current() {
    owner=$(routed_peer)
    [[ -n $owner ]] && mesh shards locate orders customer-17 -o json | grep "\"owner\": *\"$owner\"" >/dev/null
}

answer_changed() { router_is_current && [[ $owner != "$killed" ]]; }

mesh_is_down() { flock --nonblock .meshkit-dev/dev-1/node-1/data/LOCK true; }

mapfile -t commands < <(sed -n '/^## Quick start/,/^```$/s/^\$ //p' "$readme")
if [[ ${#commands[@]} -ne 5 ]]; then
    echo "quick start: $readme has ${#commands[@]} commands instead of 5" >&2
    exit 1
fi
if [[ -n $unpacked ]]; then
    export PATH=$unpacked/usr/bin:/usr/bin:/bin PYTHONPATH=$unpacked/usr/lib/python3/dist-packages
    commands=("${commands[@]:1}")
fi

exec 3>&1
trap 'echo "quick start: the screen ended with:" >&3; tail -n 40 "$screen" >&3' EXIT
for command in "${commands[@]}"; do
    eval "${command//\/usr\/share/\"\$unpacked\"/usr/share}" >>"$screen" 2>&1 </dev/null
    printf '%4d s  $ %s\n' "$SECONDS" "$command"
done
await "five processes share the keys" shared_by 5
await "the router prints the owner" router_is_current
killed=$owner
await "$killed has printed its pid" grep -q "$killed joined" "$screen"
kill -9 "$(sed -n "s/.*$killed joined (pid \([0-9]*\)).*/\1/p" "$screen")"
await "the router prints another owner after kill -9" answer_changed
await "four processes share the keys" shared_by 4
# shellcheck disable=SC2016 # The backquotes are Markdown.
eval "$(sed -n 's/^To stop everything, run `\([^`]*\)`.*/\1/p' "$readme")"
await "everything has stopped" mesh_is_down
