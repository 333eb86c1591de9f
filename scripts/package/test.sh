#!/usr/bin/env bash
# Packages existing programs, checks the files, and runs docs/operating/install.md and the README from the unpacked Debian packages.
#
#   scripts/package/test.sh PROGRAMS SCRATCH
#
# It installs nothing. The samples run on Debian's Python, with python3-grpcio and python3-protobuf.
set -euo pipefail
here=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")" && pwd)
trap 'echo "packages: failed: $BASH_COMMAND" >&2' ERR

"$here/test-commit.sh" "$2/commit"

mkdir -p "$2/programs/static"
ln -s "$(realpath -- "$1")"/{meshkit-node,mesh} "$2/programs"
# A debug build has no static mesh, so the ordinary one takes its place.
ln -s "$(realpath -e -- "$1/static/mesh" 2>/dev/null || echo ../mesh)" "$2/programs/static/mesh"
"$here/../package.sh" --fast --programs "$2/programs" --out "$2"
cd -- "$2"
sha256sum --quiet --check SHA256SUMS
[[ $(dpkg-deb --field meshkit_*.deb Depends) == *'libc6 (>='*'libstdc++6 (>='* ]]
for package in *.deb; do dpkg-deb --extract "$package" deb; done

"$here/test-e2e.sh" . e2e

mkdir tarball
tar -xf meshkit-*-linux.tar.gz -C tarball --strip-components 1
diff -r tarball/bin deb/usr/bin
tarball/bin/mesh --version
cmp {tarball,deb/usr}/lib/meshkit/static/mesh
deb/usr/lib/meshkit/static/mesh --version
for unit in meshkit-{node,witness,backup,agent@}.service; do
    grep -q '^ExecStart=/usr/bin/mesh' "deb/usr/lib/systemd/system/$unit"
    grep -q '^ExecStart=/usr/local/bin/mesh' "tarball/lib/systemd/system/$unit"
done
cmp deb/usr/lib/systemd/system/meshkit-backup.timer tarball/lib/systemd/system/meshkit-backup.timer

mkdir chart
tar -xf meshkit-*.tgz -C chart
diff -r chart/meshkit "$here/../../deploy/helm/meshkit"

isolated() { "$here/isolate.sh" env -i HOME="$PWD" LANG=C.UTF-8 "$@"; }
isolated UNPACKED="$PWD/deb" "$here/../quick-start.sh" "$here/../../docs/operating/install.md" deb/usr/share/doc/meshkit/README.md

# The container image `cache` runs this sample.
isolated PATH="$PWD/deb/usr/bin:/usr/bin:/bin" PYTHONPATH="$PWD/deb/usr/lib/python3/dist-packages" bash -eu <<'END'
meshkit-node dev --service orders --nodes 1 --fresh --detach >/dev/null
export MESH_CONTEXT=$PWD/.meshkit-dev/orders.toml
python3 samples/cache/cache.py 9001 &
python3 samples/cache/where.py customer-17 --once | grep 'lives on 127.0.0.1:9001'
END
