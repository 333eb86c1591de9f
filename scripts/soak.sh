#!/usr/bin/env bash
# Repeats the heavier tests of ./check until one fails or the time is up. They replace nodes, rotate certificates, kill
# leaders, and upgrade, restore and recover clusters. The contract test gets new inputs each time.
#
#   scripts/soak.sh            for an hour
#   scripts/soak.sh 600        for ten minutes
#   scripts/soak.sh memory     instead, deploys and crashes a service for an hour, and checks that the nodes' memory
#                              levels off. It takes a number of seconds too
#
# Prints one line per test run or sample. After a failure, prints the path of the output and exits with 1.
set -euo pipefail
here=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")" && pwd)
subject=tests
if [[ ${1:-} == memory ]]; then
    subject=memory
    shift
fi
seconds=${1:-3600}
if ! [[ $seconds =~ ^[1-9][0-9]*$ ]]; then
    echo "soak: '$seconds' is not a number of seconds" >&2
    exit 2
fi
if [[ $subject == memory && $seconds -lt 600 ]]; then
    echo "soak: cannot judge the memory after $seconds seconds: give at least 600" >&2
    exit 2
fi
# shellcheck source=scripts/setup.sh
. "$here/setup.sh"
cd "$ROOT"
build_programs
log=$(mktemp -d "${TMPDIR:-/tmp}/meshkit-soak.XXXXXX")

if [[ $subject == memory ]]; then
    if ! python3 scripts/soak_memory.py "$TARGET_DIR/debug" "$log" "$seconds"; then
        echo "soak: the output of the mesh and its clients is in $log" >&2
        exit 1
    fi
    rm -rf "$log"
    exit
fi

scripts/released.sh

# Builds the test programs once and runs them directly, because cargo would check the whole tree each time.
mapfile -t built < <(cargo test --locked --workspace --no-run --message-format=json 2>/dev/null |
    sed -n 's/.*"reason":"compiler-artifact".*"src_path":"\([^"]*\)".*"executable":"\([^"]*\)".*/\1 \2/p')
binary() {
    local pair
    for pair in "${built[@]}"; do
        if [[ ${pair% *} == "$ROOT/$1/main.rs" ]]; then
            printf '%s' "${pair#* }"
            return
        fi
    done
    die "no test program of $1 was built"
}
programs=$(binary tests/e2e)
registers=$(binary jepsen-style-tests/tests/it)
plays=(cluster::grow_and_shrink cluster::node_joins cluster::interrupted_changes storage::old_copies auth::rotation release::upgrade storage::backup storage::wiped_node cluster::kills storage::full_disks docs::openapi)

end=$((SECONDS + seconds))
runs=0
play() {
    local folder=$1 program=$2 name=$3 started=$SECONDS
    # The contract test sends more requests than in ./check, with a new seed each time.
    if ! (cd "$folder" && export MESHKIT_CONTRACT_EXAMPLES=30 MESHKIT_CONTRACT_SEED=$RANDOM && 
        "$program" --test-threads 2 ${name:+"$name"}) >"$log/output" 2>&1; then
        echo "soak: ${name:-registers} failed in run $((runs + 1)); its output is in $log/output" >&2
        exit 1
    fi
    runs=$((runs + 1))
    printf '%6d s  %-28s ok, %d s\n' "$SECONDS" "${name:-registers}" $((SECONDS - started))
}
while [[ $SECONDS -lt $end ]]; do
    for name in "${plays[@]}"; do
        [[ $SECONDS -lt $end ]] || break
        play tests/e2e "$programs" "$name"
    done
    [[ $SECONDS -lt $end ]] && play jepsen-style-tests "$registers" ''
done
rm -rf "$log"
echo "soak: $runs runs in $SECONDS s, none failed"
