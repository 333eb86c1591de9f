#!/usr/bin/env bash
# Runs one of two end-to-end tests at a large size, over real connections. Exits with 1 if the test fails.
#
#   scripts/hyperscale.sh                      200 peers, 5,000 shards, 100 watchers
#   scripts/hyperscale.sh 1000 10000 20        another size: peers, shards, watchers
#
# This is a rolling restart of simulated peers in one namespace. Every watcher must end with the exact map. Two peers
# must never serve one shard, and no shard may be unserved for too long.
#
#   scripts/hyperscale.sh namespaces           2,000 namespaces of 200 services, with 800 peers
#   scripts/hyperscale.sh namespaces 200       another number of namespaces
#
# This is a deploy, a lost machine and an election. Every shard must be served after each. It prints the CPU time and
# the commits of each step, which should grow no faster than the number of namespaces.
#
# ./check runs both tests at a small size. `meshkit-bench shards` times queries and simulations of a large map.
set -euo pipefail
here=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")" && pwd)
if [[ ${1:-} == namespaces ]]; then
    sizes=("${2:-2000}")
    export MESHKIT_NAMESPACES=${sizes[0]}
    name=shards::many_namespaces::every_namespace_is_served_after_a_deploy_a_lost_machine_and_an_election
else
    sizes=("${1:-200}" "${2:-5000}" "${3:-100}")
    export MESHKIT_FLEET=${sizes[0]},${sizes[1]},${sizes[2]}
    name=shards::fleet::a_rolling_restart_leaves_every_watcher_with_the_exact_map
fi
for number in "${sizes[@]}"; do
    if ! [[ $number =~ ^[1-9][0-9]*$ ]]; then
        echo "hyperscale: '$number' is not a number of peers, shards, watchers or namespaces" >&2
        exit 2
    fi
done
# shellcheck source=scripts/setup.sh
. "$here/setup.sh"
cd "$ROOT"
# Each peer of a service has its own connection.
ulimit -n "$(ulimit -Hn)"
cargo_build --release --workspace
cargo test --locked --release --workspace --test e2e -- --exact "$name" --nocapture
