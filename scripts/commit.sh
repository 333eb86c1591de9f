#!/usr/bin/env bash
# Prints the commit that packaged programs name in their version:
#
#   1a2b3c4d5e6f            the tree is exactly this commit
#   1a2b3c4d5e6f-modified   the tree also has changed or untracked files
#   unknown                 the tree is no checkout, or git cannot read it
set -euo pipefail
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."

# Without a `.git` of its own, git would answer for a repository that merely contains this tree.
if [[ ! -e .git ]] || ! commit=$(git rev-parse --verify --quiet HEAD) || ! changes=$(git status --porcelain --untracked-files=normal); then
    echo unknown
elif [[ -n $changes ]]; then
    echo "${commit:0:12}-modified"
else
    echo "${commit:0:12}"
fi
