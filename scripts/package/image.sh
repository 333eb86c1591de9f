#!/usr/bin/env bash
# Builds the node image without a container engine or a registry. It needs root, mmdebstrap and buildah.
#
#   image.sh PROGRAMS OUT
#
# Writes the image's /usr and its configuration to OUT/usr and OUT/image.json, from which the chart's tests run pods.
set -euo pipefail
programs=${1:?name the folder of the programs} out=$(realpath -m -- "${2:?name the output folder}")
mkdir -p "$out"
work=$(mktemp -d "$out/work.XXXXXX")
trap 'rm -rf "$work"' EXIT
buildah=(buildah --root "$work/storage" --runroot "$work/run" --storage-driver vfs)

# The programs need this machine's C library, or a newer one.
suite=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
mmdebstrap --quiet --variant=minbase "$suite" "$work/base.tar"
base=$("${buildah[@]}" from scratch)
"${buildah[@]}" add --quiet "$base" "$work/base.tar" /
"${buildah[@]}" commit --quiet --rm "$base" localhost/base

"$(dirname -- "${BASH_SOURCE[0]}")/../package.sh" --fast --programs "$programs" --out "$work/context"
"${buildah[@]}" build --isolation chroot --pull-never --build-arg BASE=localhost/base --target node --tag localhost/meshkit "$work/context"
"${buildah[@]}" inspect --type image localhost/meshkit >"$out/image.json"
container=$("${buildah[@]}" from --pull-never localhost/meshkit)
root=$("${buildah[@]}" mount "$container")
mv -T "$root/usr" "$out/usr"
