#!/usr/bin/env bash
# Runs the tests of the built programs on the `meshkit-node` and `mesh` of a Debian package.
#
#   scripts/package/e2e.sh PACKAGES [STEP...]
#
# PACKAGES is the folder that scripts/package.sh wrote. The steps are those of ./check (default: e2e agent pytest).
set -euo pipefail
packages=$(realpath -e -- "${1:?usage: scripts/package/e2e.sh PACKAGES [STEP...]}")
steps=("${@:2}")
[[ ${#steps[@]} -gt 0 ]] || steps=(e2e agent pytest more upgrade)

cd -- "$(dirname -- "${BASH_SOURCE[0]}")/../.."
# shellcheck source=scripts/setup.sh
. scripts/setup.sh

(cd "$packages" && sha256sum --quiet --check SHA256SUMS)
./check build
scripts/released.sh

unpacked=$TARGET_DIR/packaged
programs=$unpacked/usr/bin
rm -rf "$unpacked"
dpkg-deb --extract "$packages"/meshkit_*.deb "$unpacked"

# The tests also start programs that no package has, and look for them in the same folder.
for built in "$TARGET_DIR"/debug/{meshkit-*,examples,released}; do
    [[ -e $programs/${built##*/} ]] || ln -s "$built" "$programs"
done

MESHKIT_BIN_DIR=$programs exec ./check "${steps[@]}"
