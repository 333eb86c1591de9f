#!/usr/bin/env bash
# Runs Python with this checkout's `meshkit` package, its dependencies and pytest.
#
#   scripts/python.sh -m pytest api/python
#
# Installs the environment on first use, and generates the package's protobuf code if the contract has changed.
set -euo pipefail
root=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.." && pwd)
environment=${MESHKIT_CACHE:-$HOME/.cache/meshkit}/clients/sdk
package=$root/api/python
stamp=$package/src/meshkit/_generated/inputs

"$root/scripts/clients.sh" sdk
inputs=$(cat "$root"/proto/meshkit/v1/*.proto "$package"/codegen/*.{py,proto} "$root/scripts/clients/sdk.txt" | cksum)
(
    if command -v flock >/dev/null; then flock 9; fi
    if [[ ! -f $stamp || $(<"$stamp") != "$inputs" ]]; then
        "$environment/bin/python" "$package/codegen/generate.py" "$root/proto" "$package/src"
        echo "$inputs" >"$stamp"
    fi
) 9>"$environment/generate.lock"
PYTHONPATH=$package/src${PYTHONPATH:+:$PYTHONPATH} exec "$environment/bin/python" "$@"
