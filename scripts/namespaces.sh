#!/usr/bin/env bash
# Checks that tests can create network namespaces and a bridge, as tests/harness/src/network.rs does. That needs
# `unshare`, `ip`, and either root or unprivileged user namespaces.
#
#   scripts/namespaces.sh      exits with 1 and the reason if they cannot be created; leaves nothing behind
#
# ./check runs it before the tests. If it fails, ./check adds `namespaces` to MESHKIT_MISSING, and reports the tests
# that need them as skipped.
set -euo pipefail

missing() {
    echo "namespaces: $*" >&2
    exit 1
}

command -v unshare >/dev/null || missing "cannot find unshare (Debian: apt-get install util-linux)"
command -v ip >/dev/null || missing "cannot find ip (Debian: apt-get install iproute2)"
as=()
[[ $(id -u) -eq 0 ]] || as=(--user --map-root-user)
probe='mount -t tmpfs tmpfs /run && mkdir /run/netns && ip link add switch type bridge && ip netns add node &&
    ip link add port type veth peer name nodes netns node && ip link set port master switch up &&
    echo 0 >/proc/sys/net/ipv4/ip_forward && ip netns exec node true'
said=$(unshare ${as[@]+"${as[@]}"} --net --mount -- sh -c "$probe" 2>&1) ||
    missing "cannot create them: $(tr '\n' ' ' <<<"$said")"
