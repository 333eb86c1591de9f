#!/usr/bin/env bash
# Runs the README's snippets as printed, in a copy of the checkout as ./demo leaves it.
#
#   scripts/readme.sh PROGRAMS SCRATCH
#
# It runs in private namespaces without a network, so pip installs from the wheels that scripts/clients.sh keeps.
set -euo pipefail
here=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")" && pwd)
programs=$(realpath -- "$1") checkout=$(realpath -m -- "$2")

"$here/clients.sh" sdk
wheels=${MESHKIT_CACHE:-$HOME/.cache/meshkit}/clients/sdk/wheels
mkdir -p "$checkout/target/debug"
(cd "$here/.." && git ls-files -z README.md LICENSE NOTICE api/python proto samples | xargs -0 cp --parents -t "$checkout")
cd "$checkout"
ln -s "$programs"/{meshkit-node,mesh} target/debug

isolated() {
    "$here/package/isolate.sh" env -i HOME="$PWD" LANG=C.UTF-8 PATH="$PATH" \
        PIP_NO_INDEX=1 PIP_FIND_LINKS="$wheels" PIP_COMPILE=0 "$@"
}

# Leaves the files of an earlier mesh, as the demo does. The mesh ends with its namespaces.
isolated target/debug/meshkit-node dev --nodes 1 --detach >/dev/null
isolated "$here/quick-start.sh" README.md
