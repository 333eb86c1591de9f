#!/usr/bin/env bash
# Checks the lints, format and types of every Python file that git tracks or would add, except those that ruff.toml excludes.
#
# Exits with 1 for a finding. If a tool cannot be installed, exits with 3, and the last line on stderr is the reason.
set -euo pipefail
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."
linters=${MESHKIT_CACHE:-$HOME/.cache/meshkit}/clients/lint/bin

scripts/clients.sh lint sdk || exit 3
# This environment has the type stubs of gRPC and protobuf. The call also generates the package's protobuf code.
python=$(scripts/python.sh -c 'import sys; print(sys.executable)')

files=()
while IFS= read -r -d '' file; do
    [[ ! -f $file ]] || files+=("$file")
done < <(git ls-files -z --cached --others --exclude-standard -- '*.py' '*.pyi')
if [[ ${#files[@]} -eq 0 ]]; then
    echo "lint-python: cannot find the Python files: git lists none" >&2
    exit 1
fi
included=$("$linters/ruff" check --show-files --force-exclude -- "${files[@]}")
mapfile -t files <<<"$included"

code=0
"$linters/ruff" check "${files[@]}" || code=1
"$linters/ruff" format --check "${files[@]}" || code=1
"$linters/mypy" --python-executable "$python" "${files[@]}" || code=1
exit "$code"
