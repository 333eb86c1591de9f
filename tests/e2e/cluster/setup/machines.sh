#!/bin/sh
# Stand-ins for the programs that need other machines or systemd. A machine is the folder $MACHINES/HOST.
# If SERVICE_USER is set, the test runs as root, and the user `meshkit` has that id. Otherwise all users are the same.

# Moves the system's paths in a text into $MACHINE.
relocate() {
    sed -E "s#/etc/|/var/lib/|/var/backups/#$MACHINE&#g" "$@"
}

# scp [-r] FILE... HOST:
scp() {
    [ "$1" != -r ] || shift
    for target; do :; done
    MACHINE=${MACHINES:?}/${target%:}
    mkdir -p "$MACHINE/home" "$MACHINE/etc/systemd/system"
    while [ $# -gt 1 ]; do
        cp -r "$1" "$MACHINE/home/" || return
        [ ! -d "$1" ] || (cd "$MACHINE/home/${1##*/}" && relocate -i install.sh ./*.toml ./*.service)
        shift
    done
}

# ssh [-t] HOST COMMAND
ssh() {
    [ "$1" != -t ] || shift
    export MACHINE="$MACHINES/$1"
    (cd "$MACHINE/home" && eval "$(printf '%s\n' "$2" | relocate)")
}

# sudo COMMAND, or sudo sh SCRIPT ARGUMENTS
sudo() {
    if [ "$1" = sh ]; then
        shift
        sh -c '. "$STAND_INS"; . "./$0"' "$@"
    else
        "$@"
    fi
}

id() { echo 0; }

useradd() { :; }

# runuser -u meshkit -- COMMAND
runuser() {
    shift 3
    [ -z "${SERVICE_USER:-}" ] || set -- setpriv --reuid "$SERVICE_USER" --regid "$SERVICE_USER" --clear-groups "$@"
    "$@"
}

# install OPTIONS -o OWNER -g meshkit FILES
install() {
    options=
    while [ "$1" != -o ]; do
        options="$options $1"
        shift
    done
    [ -z "${SERVICE_USER:-}" ] || options="$options -o $(echo "$2" | sed "s/meshkit/$SERVICE_USER/") -g $SERVICE_USER"
    shift 4
    # shellcheck disable=SC2086 # The options are separate words.
    command install $options "$@"
}

# Starting a service writes its command to the file `started`, and the test runs that for as long as the file exists.
# Enabling a timer writes the command of its service to the file `scheduled`.
systemctl() {
    for name; do :; done
    units=$MACHINE/etc/systemd/system
    case $1:$name in
    cat:*) cat "$units/$name" ;;
    enable:*.timer) sed -n 's/^ExecStart=//p' "$units/${name%.timer}.service" >"$MACHINE/scheduled" ;;
    enable:* | start:* | restart:*) sed -n 's/^ExecStart=//p' "$units/${name%.service}.service" >"$MACHINE/started" ;;
    stop:*) rm "$MACHINE/started" ;;
    esac
}
