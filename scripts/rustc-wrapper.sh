#!/usr/bin/env bash
# Cargo compiles the workspace's crates through this script (.cargo/config.toml), and ./check runs clippy through it.
# It sets what a profile cannot express. It needs bash, because dash drops variables such as CARGO_BIN_EXE_meshkit-chaos.
case " $* " in
# In the dev profile, tests are not optimised.
*" -C opt-level="[1z]" "*" --test "* | *" --test "*" -C opt-level="[1z]" "*) set -- "$@" -C opt-level=0 ;;
*" --test "* | *" --emit=dep-info,metadata "*) ;;
*) exec "$@" ;;
esac

# Tests and lints write incremental data only from their second run on. It slows the first, which is a fresh machine's only one.
command=() incremental=()
while [[ $# -gt 0 ]]; do
    case "$1 ${2:-}" in
    "--crate-name "*) crate=$2 ;;
    "--out-dir "*) folder=$2 ;;
    "-C extra-filename="*) suffix=${2#*=} ;;
    "-C incremental="*) incremental=("$1" "$2") && shift 2 && continue ;;
    esac
    command+=("$1")
    shift
done
[[ ! -f $folder/$crate$suffix.d ]] || command+=("${incremental[@]}")
exec "${command[@]}"
