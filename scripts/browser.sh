#!/usr/bin/env bash
# Tests built nodes with a real browser. It exchanges a token for a cookie, watches by EventSource, and resumes by
# Last-Event-ID after its node is killed. See tests/e2e/watch/browser.rs and scripts/clients/browser.py.
#
#   scripts/browser.sh         installs Debian's Chromium if there is none (as root), builds, and runs the test
#
# ./check runs the same test if Chromium is installed, and otherwise lists it as left out. Exits with 1 and the reason
# if Chromium cannot be installed.
set -euo pipefail
here=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=scripts/setup.sh
. "$here/setup.sh"
cd "$ROOT"
if [[ ! -x /usr/bin/chromium ]]; then
    command -v apt-get >/dev/null || die "cannot install Chromium: apt-get is missing"
    [[ $EUID == 0 ]] || die "cannot find Chromium; install it as root: apt-get install chromium"
    say "installing Chromium"
    { apt-get update -qq && apt-get install -qq -y --no-install-recommends chromium >/dev/null; } ||
        die "Chromium could not be installed"
fi
command -v openssl >/dev/null || die "cannot find openssl (Debian: apt-get install openssl)"
build_programs
cargo test --locked --workspace --test e2e -- watch::browser:: --nocapture
