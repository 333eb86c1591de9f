#!/bin/sh
# Installs the node or the witness of this folder, and starts it under systemd. `meshkit-node setup` writes the folder.
#
# Run it as root. With `--init`, node 1 founds a new cluster; the other nodes wait for it.
# Never use `--init` for a cluster that exists, even after a lost disk.
# With `--restore FILE`, node 1 founds the cluster from a backup. Further arguments go to `meshkit-node restore`.
set -eu
caller=$PWD
cd "$(dirname "$0")"
PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin
role=node verb=
[ ! -e witness.toml ] || role=witness verb=witness

fail() {
    echo "install.sh: cannot install the $role: $*" >&2
    exit 2
}

# copy_files DIRECTORY
copy_files() {
    for file in *; do
        case $file in
        install.sh | *.service | *.timer) ;;
        *.key) install -m 0600 -o meshkit -g meshkit "$file" "$1/" ;;
        *) [ ! -f "$file" ] || install -m 0640 -o root -g meshkit "$file" "$1/" ;;
        esac
    done
}

# A package's unit stays in use, so that upgrades can change it.
install_unit() {
    systemctl cat "$1" >/dev/null 2>&1 && return
    sed "s|^ExecStart=[^ ]*|ExecStart=$program|" "$1" >"/etc/systemd/system/$1"
    systemctl daemon-reload
}

case $* in
'') ;;
--init | '--restore '*)
    [ "$(grep -s -m 1 '^id = ' node.toml)" = 'id = 1' ] || fail "only node 1 creates the cluster. Leave out $1"
    ;;
*) fail "the only arguments are --init, or --restore FILE with the flags of \`meshkit-node restore\`" ;;
esac
[ "$(id -u)" = 0 ] || fail "it needs root. Run it with sudo"
program=$(command -v meshkit-node) || fail "meshkit-node is not in PATH. Install MeshKit first"
systemctl daemon-reload || fail "systemd is not running. Run \`meshkit-node ${verb:+$verb }--config $role.toml\`"
for file in "$role.toml" *; do
    [ ! -e "/etc/meshkit/$file" ] || cmp -s "$file" "/etc/meshkit/$file" ||
        fail "/etc/meshkit/$file exists and differs. If no node needs the files in /etc/meshkit, move them away"
done
if grep -qs '^recipients = ' node.toml && ! command -v age >/dev/null; then
    fail "its backups are encrypted, and age is not in PATH. Install the package age"
fi

# The Debian package has created these already.
getent passwd meshkit >/dev/null ||
    useradd --system --user-group --home-dir /var/lib/meshkit --shell /usr/sbin/nologin meshkit
[ -e /etc/meshkit ] || install -d -m 0750 -o root -g meshkit /etc/meshkit
install -d -m 0700 -o meshkit -g meshkit /var/lib/meshkit

# The check reads the files as the user meshkit. It gets a copy, so that a refusal leaves nothing in /etc/meshkit.
trial=$(mktemp -d)
trap 'rm -rf "$trial"' EXIT
install -d -m 0750 -o root -g meshkit "$trial"
copy_files "$trial"
"$program" $verb --config "$trial/$role.toml" --check-config >/dev/null
if [ "${1:-}" = --restore ]; then
    shift
    (cd "$caller" && "$program" restore --config "$trial/node.toml" --backup "$@")
fi

copy_files /etc/meshkit
install_unit meshkit-$role.service

if [ "$*" = --init ]; then
    runuser -u meshkit -- "$program" init --config /etc/meshkit/node.toml >/dev/null
fi
# A node is ready only once a majority runs, so this does not wait.
systemctl enable --now --no-block meshkit-$role
if [ -e meshkit-backup.timer ]; then
    install -d -m 0700 -o meshkit -g meshkit /var/backups/meshkit
    install_unit meshkit-backup.service
    install_unit meshkit-backup.timer
    systemctl enable --now meshkit-backup.timer
fi
echo "The $role is starting. Its log: journalctl -u meshkit-$role"
