#!/usr/bin/env bash
# Runs a command with its own loopback network, mounts and process ids, so it may use fixed ports and leaves no process behind.
#
#   isolate.sh COMMAND...
set -euo pipefail
export MESHKIT_ISOLATED=1
user=()
[[ $(id -u) -eq 0 ]] || user=(--user --map-root-user)
exec timeout --foreground --signal KILL 900 unshare "${user[@]}" --net --mount --propagation private --pid --fork --kill-child --mount-proc \
    bash -euc 'trap "exit 130" INT; ip link set lo up; "$@"' isolate "$@"
