#!/usr/bin/env bash
# Cargo compiles the workspace's crates through this script (.cargo/config.toml). In the dev profile it compiles tests
# without optimisation, and leaves the libraries and programs that they use optimised. A profile cannot express that.
# Level 0 alone would switch on debug assertions, which the profile has off.
# It needs bash, because dash drops variables such as CARGO_BIN_EXE_meshkit-chaos.
case " $* " in
*" -C opt-level="[1z]" "*" --test "* | *" --test "*" -C opt-level="[1z]" "*) exec "$@" -C opt-level=0 -C debug-assertions=off ;;
*) exec "$@" ;;
esac
