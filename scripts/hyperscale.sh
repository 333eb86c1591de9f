#!/usr/bin/env bash
# Tests a rolling restart of a large fleet of simulated peers, over real connections and with watchers. Every watcher
# must end with the exact map. Two peers must never serve one shard, and no shard may be unserved for too long.
#
#   scripts/hyperscale.sh                      200 peers, 5,000 shards, 100 watchers
#   scripts/hyperscale.sh 1000 10000 20        another size: peers, shards, watchers
#
# ./check runs the same test with 50 peers, 1,000 shards and 20 watchers. `meshkit-bench shards` times queries and
# simulations of a large map. Exits with 1 if the test fails.
set -euo pipefail
here=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")" && pwd)
peers=${1:-200} shards=${2:-5000} watchers=${3:-100}
for number in "$peers" "$shards" "$watchers"; do
    if ! [[ $number =~ ^[1-9][0-9]*$ ]]; then
        echo "hyperscale: '$number' is not a number of peers, shards or watchers" >&2
        exit 2
    fi
done
# shellcheck source=scripts/setup.sh
. "$here/setup.sh"
cd "$ROOT"
cargo_build --release --workspace
MESHKIT_FLEET=$peers,$shards,$watchers cargo test --locked --release --workspace --test e2e -- \
    --exact shards::fleet::a_rolling_restart_leaves_every_watcher_with_the_exact_map --nocapture
