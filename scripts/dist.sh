#!/usr/bin/env bash
# Builds the programs of a release into target/dist-pgo: the `dist` profile, and profile-guided optimisation for the node.
#
#   scripts/dist.sh [STEP...]    steps: clients static instrument train optimize (default: all, in this order)
#
# It builds an instrumented node, trains it with short benchmarks on loopback, and builds it again with their profile.
# It needs llvm-profdata of rustc's LLVM version: `rustup component add llvm-tools`, or set LLVM_PROFDATA.
set -euo pipefail
# shellcheck source=scripts/setup.sh
. "$(dirname -- "${BASH_SOURCE[0]}")/setup.sh"
cd "$ROOT"

host=$(rustc --print host-tuple)
out=$TARGET_DIR/dist-pgo
work=$TARGET_DIR/pgo-training
# `mesh` and the node read MESHKIT_BUILD_COMMIT when they are compiled, and name it in their version.
commit=$(scripts/commit.sh)

# Code that no workload runs is optimised for size. So the list has to cover every path whose speed matters.
WORKLOADS=(
    'compare --sides mesh --loads put,get --rounds 1 --seconds 5 --warmup 1'
    'shards --no-etcd --namespaces 20 --seconds 1'
    'watchers --no-etcd --connections 10 --event-connections 2'
    'transports --rounds 1 --seconds 2'
    'service --shards 4096 --joins 100'
    'fleet --no-etcd --parts writes,heartbeats,crash --members 1000 --routers 500 --crashes 1 --seconds 2'
    'scale --peers 2000 --shards 5000 --factor 2 --seconds 1'
    'rebalance --peers 200 --namespaces 5 --seconds 2'
    'regions --parts cpu,replay --nodes 1 --seconds 1'
)

find_profdata() {
    local version
    profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
    [[ -x $profdata || -n ${LLVM_PROFDATA:-} ]] || rustup component add llvm-tools >&2 || true
    version=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    "$profdata" --version 2>/dev/null | grep -q "version $version\." ||
        die "cannot find llvm-profdata $version. Run \`rustup component add llvm-tools\`, or set LLVM_PROFDATA to its path."
}

# build_node FOLDER FLAG: builds the node with one more compiler flag. With --target, build scripts do not get the flag.
build_node() {
    MESHKIT_BUILD_COMMIT=$commit cargo_build --profile dist --target "$host" --config "target.$host.rustflags=['$2']" -p meshkit-node
    install -D -t "$1" "$TARGET_DIR/$host/dist/meshkit-node"
}

step_clients() {
    MESHKIT_BUILD_COMMIT=$commit cargo_build --profile dist -p meshkit-cli -p meshkit-bench -p meshkit-fleet
    install -D -t "$out" "$TARGET_DIR"/dist/{mesh,meshkit-bench,meshkit-fleet}
}

# Links `mesh` again, for images without this machine's C library. A static glibc cannot safely load the name services
# of another system, so it does not replace the first.
step_static() {
    MESHKIT_BUILD_COMMIT=$commit cargo rustc --locked --profile dist -p meshkit-cli --bin mesh -- -Ctarget-feature=+crt-static
    install -D -t "$out/static" "$TARGET_DIR/dist/mesh"
    ! readelf --program-headers "$out/static/mesh" | grep -q INTERP || die "cannot link mesh statically"
}

step_instrument() {
    build_node "$work" -Cprofile-generate
}

step_train() {
    local workload arguments
    install -t "$work" "$out/mesh"
    rm -rf "$work/raw"
    for workload in "${WORKLOADS[@]}"; do
        say "training: $workload"
        read -ra arguments <<<"$workload"
        # An instrumented node may miss a benchmark's limits, which is exit code 1.
        MESHKIT_BIN_DIR=$work LLVM_PROFILE_FILE=$work/raw/${arguments[0]}-%p.profraw \
            timeout 600 "$out/meshkit-bench" "${arguments[@]}" >"$work/${arguments[0]}.log" 2>&1 || [[ $? -eq 1 ]] ||
            die "cannot train the node: \`meshkit-bench $workload\` failed; see $work/${arguments[0]}.log"
    done
    "$profdata" merge -o "$work/node.profdata" "$work"/raw/*.profraw
}

step_optimize() {
    build_node "$out" "-Cprofile-use=$work/node.profdata"
}

steps=("$@")
[[ $# -gt 0 ]] || steps=(clients static instrument train optimize)
for step in "${steps[@]}"; do
    declare -F "step_$step" >/dev/null || die "unknown step '$step'; the steps are clients, static, instrument, train and optimize"
done
[[ " ${steps[*]} " != *" train "* ]] || find_profdata
for step in "${steps[@]}"; do "step_$step"; done
