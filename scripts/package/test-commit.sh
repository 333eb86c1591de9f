#!/usr/bin/env bash
# Checks the commit in the version of packaged programs, without building them.
#
#   scripts/package/test-commit.sh SCRATCH
set -euo pipefail
scripts=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.." && pwd)
trap 'echo "packages: failed: $BASH_COMMAND" >&2' ERR
# Under a git hook, these variables would make the test commit to the developer's repository.
# shellcheck disable=SC2046 # It prints one name in each line.
unset $(git rev-parse --local-env-vars)
mkdir -p "$1"
cd -- "$1"

# A tree with the two scripts. Its dist.sh builds nothing, so package.sh finds the programs that this test has put there.
mkdir -p tree/scripts tree/target/dist-pgo
cp "$scripts"/{commit,package}.sh tree/scripts
printf '[workspace.package]\nversion = "1.2.3"\n' >tree/Cargo.toml
echo target >tree/.gitignore
echo "TARGET_DIR=$PWD/tree/target" >tree/scripts/setup.sh
install /dev/null tree/scripts/dist.sh

commit_all() {
    git -C "$1" init --quiet --initial-branch main
    git -C "$1" add .
    git -C "$1" -c user.name=test -c user.email=test@meshkit.example -c commit.gpgSign=false commit --quiet --message test
}

# expect_refusal NODE MESH REASON [ARGUMENT...]: package.sh must refuse programs that print these versions.
expect_refusal() {
    printf '#!/bin/sh\necho "meshkit-node %s"\n' "$1" >tree/target/dist-pgo/meshkit-node
    printf '#!/bin/sh\necho "mesh %s"\n' "$2" >tree/target/dist-pgo/mesh
    chmod +x tree/target/dist-pgo/*
    if tree/scripts/package.sh "${@:4}" 2>refusal; then return 1; fi
    grep --quiet --fixed-strings "$3" refusal
}

# The repository around a tree does not count.
commit_all .
[[ $(tree/scripts/commit.sh) == unknown ]]

commit_all tree
commit=$(git -C tree rev-parse HEAD | cut -c -12)
[[ $(tree/scripts/commit.sh) == "$commit" ]]

expect_refusal 1.2.3 1.2.3 "its version is 1.2.3, and not 1.2.3 ($commit)"
expect_refusal "1.2.3 ($commit)" "1.2.3 (0ld)" "its version is 1.2.3 (0ld), and not 1.2.3 ($commit)"
expect_refusal "1.2.3 (0ld)" 1.2.3 "its version is 1.2.3, and not 1.2.3 (0ld)" --programs tree/target/dist-pgo
expect_refusal 1.2.2 1.2.2 "its version is 1.2.2, and not 1.2.3" --programs tree/target/dist-pgo

touch tree/untracked
[[ $(tree/scripts/commit.sh) == "$commit-modified" ]]
