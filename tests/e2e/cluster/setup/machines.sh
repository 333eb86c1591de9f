#!/bin/sh
# Stand-ins for the programs that need other machines or root. A machine is the folder $MACHINES/HOST.

# scp -r FOLDER HOST:
scp() {
    machine=${MACHINES:?}/${3%:}
    mkdir -p "$machine/home" "$machine/etc/systemd/system"
    cp -r "$2" "$machine/home/"
    (cd "$machine/home/$2" && sed -i -E "s#/etc/|/var/lib/#$machine&#g" install.sh ./*.toml ./*.service)
}

# ssh -t HOST COMMAND
ssh() {
    export MACHINE="$MACHINES/$2"
    (cd "$MACHINE/home" && eval "$3")
}

# sudo sh SCRIPT ARGUMENTS
sudo() {
    shift
    sh -c '. "$STAND_INS"; . "./$0"' "$@"
}

id() { echo 0; }

useradd() { :; }

# runuser -u USER -- COMMAND
runuser() {
    shift 3
    "$@"
}

# Drops the owner and the group.
install() {
    options=
    while [ "$1" != -o ]; do
        options="$options $1"
        shift
    done
    shift 4
    # shellcheck disable=SC2086 # The options are separate words.
    command install $options "$@"
}

# Starting a unit writes its command to the file `started`, and the test runs that.
systemctl() {
    for name; do unit=$MACHINE/etc/systemd/system/$name.service; done
    case $1 in
    cat) cat "$unit" ;;
    enable) sed -n 's/^ExecStart=//p' "$unit" >"$MACHINE/started" ;;
    esac
}
