#!/bin/sh
# Installs the node or the witness of this folder, and starts it under systemd. `meshkit-node setup` writes the folder.
#
# Run it as root. With `--init`, node 1 founds a new cluster; the other nodes wait for it.
# Never use `--init` for a cluster that exists, even after a lost disk.
set -eu
cd "$(dirname "$0")"
PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin
role=node verb=
[ ! -e witness.toml ] || role=witness verb=witness

fail() {
    echo "install.sh: cannot install the $role: $*" >&2
    exit 2
}

case $* in
'') ;;
--init) [ "$(grep -s -m 1 '^id = ' node.toml)" = 'id = 1' ] || fail "only node 1 creates the cluster. Leave out --init" ;;
*) fail "the only argument is --init" ;;
esac
[ "$(id -u)" = 0 ] || fail "it needs root. Run it with sudo"
program=$(command -v meshkit-node) || fail "meshkit-node is not in PATH. Install MeshKit first"
systemctl daemon-reload || fail "systemd is not running. Run \`meshkit-node ${verb:+$verb }--config $role.toml\`"
for file in "$role.toml" *; do
    [ ! -e "/etc/meshkit/$file" ] || cmp -s "$file" "/etc/meshkit/$file" ||
        fail "/etc/meshkit/$file exists and differs. If no node needs the files in /etc/meshkit, move them away"
done
"$program" $verb --config $role.toml --check-config

# The Debian package has created these already.
getent passwd meshkit >/dev/null ||
    useradd --system --user-group --home-dir /var/lib/meshkit --shell /usr/sbin/nologin meshkit
[ -e /etc/meshkit ] || install -d -m 0750 -o root -g meshkit /etc/meshkit
install -d -m 0700 -o meshkit -g meshkit /var/lib/meshkit

for file in *; do
    case $file in
    install.sh | *.service) ;;
    *.key) install -m 0600 -o meshkit -g meshkit "$file" /etc/meshkit/ ;;
    *) [ ! -f "$file" ] || install -m 0640 -o root -g meshkit "$file" /etc/meshkit/ ;;
    esac
done
# A package's unit stays in use, so that upgrades can change it.
if ! systemctl cat meshkit-$role >/dev/null 2>&1; then
    sed "s|^ExecStart=[^ ]*|ExecStart=$program|" meshkit-$role.service >/etc/systemd/system/meshkit-$role.service
    systemctl daemon-reload
fi

if [ "$*" = --init ]; then
    runuser -u meshkit -- "$program" init --config /etc/meshkit/node.toml >/dev/null
fi
# A node is ready only once a majority runs, so this does not wait.
systemctl enable --now --no-block meshkit-$role
echo "The $role is starting. Its log: journalctl -u meshkit-$role"
