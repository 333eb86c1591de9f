#!/usr/bin/env bash
# Prints the folder that holds promtool, which tests the alert rules and checks the metrics' format.
#
# If it is not on PATH, it is unpacked from Debian's or Ubuntu's package into $MESHKIT_CACHE/promtool. The package is not
# installed, because that would start a Prometheus server. Exits with 1 if promtool is unavailable.
set -euo pipefail
kept=${MESHKIT_CACHE:-$HOME/.cache/meshkit}/promtool

if found=$(PATH=$PATH:$kept command -v promtool); then
    dirname "$found"
    exit 0
fi
command -v apt-get >/dev/null || exit 1
mkdir -p "$kept"
work=$(mktemp -d "$kept/.download.XXXXXX")
trap 'rm -rf "$work"' EXIT
cd "$work"
[[ $(id -u) -ne 0 ]] || timeout 120 apt-get update -qq >&2 || true
# Debian 13 has a package for it; earlier releases ship it with the server.
for package in promtool prometheus; do
    if timeout 300 apt-get download -qq "$package" >/dev/null 2>&1 && dpkg-deb -x "$package"_*.deb . && [[ -x usr/bin/promtool ]]; then
        mv usr/bin/promtool "$kept/"
        echo "$kept"
        exit 0
    fi
done
exit 1
