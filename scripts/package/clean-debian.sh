#!/usr/bin/env bash
# Times docs/operating/install.md and the README on a clean Debian 12, as a user with sudo. Then tests reinstallation, removal and purge.
#
#   sudo scripts/package/clean-debian.sh [PACKAGES]      PACKAGES is the output of scripts/package.sh (target/packages)
#
# It needs debootstrap, a Debian mirror, and the quick start's ports. The base system is kept in target/clean-debian.
# All mounts and processes are in private namespaces, and end with the script.
set -euo pipefail
here=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")" && pwd)
root=$(realpath "$here/../..")
packages=$(realpath -m -- "${1:-$root/target/packages}")
base=$root/target/clean-debian/base

fail() {
    echo "clean-debian: $*" >&2
    exit 1
}

isolated() { timeout --foreground --signal KILL 1800 unshare --mount --propagation private --pid --fork --kill-child "$@"; }

# Runs the script on standard input as root of the new system.
inside() {
    isolated env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8 chroot "$system" \
        bash -euc "mount -t proc proc /proc; $(cat)"
}

[[ $(id -u) -eq 0 ]] || fail "cannot make a chroot without root"
(cd "$packages" && sha256sum --quiet --check SHA256SUMS) || fail "cannot use $packages: run scripts/package.sh first"
if [[ ! -d $base ]]; then
    command -v debootstrap >/dev/null || fail "cannot find debootstrap (Debian: apt-get install debootstrap)"
    rm -rf --one-file-system "$base.new"
    mkdir -p "$base.new"
    isolated debootstrap --variant=minbase --include=sudo bookworm "$base.new" >"$base.log" || fail "debootstrap failed: see $base.log"
    mv "$base.new" "$base"
fi
system=$(mktemp -d "${base%/*}/run.XXXXXX")
trap 'rm -rf --one-file-system "$system"' EXIT
cp -a "$base/." "$system"
cp /etc/resolv.conf "$system/etc"
echo "127.0.0.1 localhost $(hostname)" >"$system/etc/hosts"
install -D -m 644 -t "$system/home/user" "$packages"/*.deb "$root"/{docs/operating/install.md,README.md} "$root/scripts/quick-start.sh"

inside <<'END'
useradd --shell /bin/bash user
chown -R user: /home/user
echo 'user ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/user
# Remove the package lists of debootstrap: a new machine may have none.
find /var/lib/apt/lists -type f -delete
su --login user --command 'bash quick-start.sh install.md README.md'
END

inside <<'END'
trap 'echo "clean-debian: failed: $BASH_COMMAND" >&2' ERR
test -z "$(dpkg --verify meshkit python3-meshkit)"
sudo -u meshkit touch /var/lib/meshkit/IDENTITY
cp /usr/share/meshkit/node.toml /etc/meshkit
sudo -u meshkit test -r /etc/meshkit/node.toml
dpkg --install /home/user/*.deb
dpkg --remove meshkit python3-meshkit
test -z "$(find /usr -name '*meshkit*' -o -name mesh)"
dpkg --purge meshkit
test -f /etc/meshkit/node.toml
test "$(stat -c %U /var/lib/meshkit/IDENTITY)" = meshkit
END
echo "clean-debian: quick start, reinstallation, removal and purge passed"
