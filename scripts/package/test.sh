#!/usr/bin/env bash
# Packages existing programs, checks the files, and runs the quick start of docs/install.md from the unpacked Debian packages.
#
#   scripts/package/test.sh PROGRAMS SCRATCH
#
# It installs nothing. The quick start runs on Debian's Python, with python3-grpcio and python3-protobuf.
set -euo pipefail
here=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")" && pwd)
trap 'echo "packages: failed: $BASH_COMMAND" >&2' ERR

"$here/../package.sh" --fast --programs "$1" --out "$2"
cd -- "$2"
sha256sum --quiet --check SHA256SUMS
[[ $(dpkg-deb --field meshkit_*.deb Depends) == *'libc6 (>='*'libstdc++6 (>='* ]]
for package in *.deb; do dpkg-deb --extract "$package" deb; done

mkdir tarball
tar -xf meshkit-*-linux.tar.gz -C tarball --strip-components 1
diff -r tarball/bin deb/usr/bin
tarball/bin/mesh --version
for unit in meshkit-node.service meshkit-witness.service; do
    grep -q '^ExecStart=/usr/bin/meshkit-node ' "deb/usr/lib/systemd/system/$unit"
    grep -q '^ExecStart=/usr/local/bin/meshkit-node ' "tarball/lib/systemd/system/$unit"
done

"$here/isolate.sh" env -i HOME="$PWD" LANG=C.UTF-8 "$here/../quick-start.sh" "$here/../../docs/install.md" "$PWD/deb"
