#!/usr/bin/env bash
# Finds the build's prerequisites and configures cargo. ./demo and ./check source it. Run it yourself before plain cargo
# in a fresh tree.
#
# It installs system packages only if you are root and the machine has apt-get. Everything else goes to $MESHKIT_CACHE
# (~/.cache/meshkit). It is idempotent.
#
# It exports the variables that this machine's build needs, out of CXX, HOST_CXX, LIBCLANG_PATH and
# BINDGEN_EXTRA_CLANG_ARGS. It also writes them to .cargo/local.toml, which .cargo/config.toml includes. Plain
# cargo must see them too, because any change makes it rebuild RocksDB.
#
# It defines ROOT, MESHKIT_CACHE, TARGET_DIR, build_programs, cargo_build, on_huge_pages, pip_tool, say and die.

ROOT=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.." && pwd)
MESHKIT_CACHE=${MESHKIT_CACHE:-$HOME/.cache/meshkit}
LIBCLANG_PIP_VERSION=18.1.1

# choose NAME VALUE: exports a variable, and records that this script set it. A nested run, such as ./demo inside
# ./check, unsets these variables and chooses again.
choose() {
    export "$1=$2" MESHKIT_CHOSEN="${MESHKIT_CHOSEN:-} $1"
}
for name in ${MESHKIT_CHOSEN:-}; do unset "$name"; done
unset MESHKIT_CHOSEN name
say() { printf '%s\n' "setup: $*" >&2; }
die() {
    printf '%s\n' "setup: $*" >&2
    exit 1
}

# use_equal_toolchain VERSION: selects an installed toolchain of that version under another name, such as "stable". It
# is the fallback if the download fails.
use_equal_toolchain() {
    local name
    for name in $(rustup toolchain list | cut -d' ' -f1); do
        if [[ $(rustup run "$name" rustc --version 2>/dev/null) == "rustc $1 "* ]]; then
            export RUSTUP_TOOLCHAIN=$name
            say "toolchain '$name' is Rust $1: using it"
            return
        fi
    done
    return 1
}

# Installs the Rust release of rust-toolchain.toml, if rustup is available.
setup_rust() {
    [[ -x $HOME/.cargo/bin/cargo && :$PATH: != *:$HOME/.cargo/bin:* ]] && PATH=$HOME/.cargo/bin:$PATH
    command -v cargo >/dev/null || die "no cargo found. Install Rust with rustup (https://rustup.rs), then run this again."
    local wanted
    wanted=$(sed -n 's/^channel *= *"\(.*\)"/\1/p' "$ROOT/rust-toolchain.toml")
    if command -v rustup >/dev/null; then
        if ! rustup toolchain list | grep -q "^$wanted-"; then
            say "installing Rust $wanted (rust-toolchain.toml asks for it)"
            rustup toolchain install "$wanted" --no-self-update --profile minimal --component rustfmt --component clippy >&2 ||
                use_equal_toolchain "$wanted" || die "rustup could not install Rust $wanted: see the message above."
        fi
    elif [[ $(cd "$ROOT" && rustc --version) != "rustc $wanted"* ]]; then
        say "using $(rustc --version); this tree is tested with $wanted, which rustup would install"
    fi
}

# Succeeds if the compiler supports C++20, which RocksDB needs.
compiles_cpp20() {
    command -v "$1" >/dev/null &&
        printf '#include <compare>\n#include <concepts>\nint main() { return (1 <=> 2) < 0 ? 0 : 1; }\n' |
        "$1" -std=c++20 -x c++ -fsyntax-only - 2>/dev/null
}

# A C++20 compiler (gcc 11 or later, clang 14 or later): RocksDB is C++.
setup_compiler() {
    if compiles_cpp20 "${CXX:-c++}"; then return; fi
    [[ -z ${CXX:-} ]] || die "CXX=$CXX does not compile C++20, which RocksDB is written in. Name gcc 11 or later, or clang 14 or later."
    local candidate
    for candidate in g++ clang++ g++-{15,14,13,12,11} clang++-{20,19,18,17,16,15,14}; do
        if compiles_cpp20 "$candidate"; then
            choose CXX "$candidate"
            say "using $candidate: 'c++' is missing or too old for RocksDB (C++20)"
            return
        fi
    done
    apt_install "a C++ compiler (RocksDB is C++20)" g++ || true
    compiles_cpp20 c++ || die "no C++20 compiler found. Install gcc 11 or later (Debian: apt-get install g++), then run this again."
}

# jemalloc, the node's allocator, is built by its own Makefile.
setup_make() {
    command -v gmake >/dev/null || command -v make >/dev/null || apt_install "make, which jemalloc is built with" make ||
        die "no make found, which jemalloc is built with. Install it (Debian: apt-get install make), then run this again."
}

# apt_install WHY PACKAGE...: installs packages. Fails unless the user is root and apt-get exists.
apt_install() {
    local why=$1
    shift
    [[ $(id -u) -eq 0 ]] && command -v apt-get >/dev/null || return 1
    say "installing $* with apt-get: $why"
    { apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@"; } >&2
}

# Prints a folder with libclang, out of those that the build searches by default.
libclang_in_system() {
    local file
    for file in /usr/lib/llvm-*/lib/libclang{,-*}.so* /usr/lib{,64}{,/*}/libclang{,-*}.so* /usr/local/{lib,llvm*/lib}/libclang{,-*}.so*; do
        if [[ -e $file && $file != *libclang-cpp* ]]; then
            dirname "$file"
            return
        fi
    done
    return 1
}

# The generator of RocksDB's Rust bindings needs libclang. Exports nothing if the build finds libclang by default,
# because changing these variables makes cargo rebuild RocksDB.
setup_libclang() {
    [[ -n ${LIBCLANG_PATH:-} ]] && return
    local dir
    if ! dir=$(libclang_in_system); then
        if apt_install "libclang, which reads RocksDB's header" libclang-dev && dir=$(libclang_in_system); then
            return
        fi
        dir=$(pip_tool libclang "$LIBCLANG_PIP_VERSION" "libclang, which reads RocksDB's header") ||
            die "no libclang found and pip could not install it. Install it (Debian: apt-get install libclang-dev), or set LIBCLANG_PATH to its folder."
        dir=$(dirname "$(find "$dir" -name 'libclang.so' -o -name 'libclang.dylib' | head -n 1)")
        choose LIBCLANG_PATH "$dir"
    fi
    # A libclang without clang's own headers (stddef.h and so on) borrows gcc's.
    if [[ -z ${BINDGEN_EXTRA_CLANG_ARGS:-} ]] && ! compgen -G "$dir/clang/*/include/stddef.h" >/dev/null && ! command -v clang >/dev/null; then
        choose BINDGEN_EXTRA_CLANG_ARGS "-I$("${CC:-cc}" -print-file-name=include)"
    fi
}

# pip_tool PACKAGE VERSION WHY: installs a Python package into the cache if needed, and prints its folder.
pip_tool() {
    local dir=$MESHKIT_CACHE/$1-$2 tmp
    if [[ ! -d $dir ]]; then
        command -v python3 >/dev/null || return 1
        mkdir -p "$MESHKIT_CACHE"
        tmp=$(mktemp -d "$MESHKIT_CACHE/.$1.XXXXXX")
        say "fetching $1 $2 into $dir: $3"
        if ! { python3 -m venv "$tmp" && "$tmp/bin/pip" install -q --disable-pip-version-check "$1==$2"; } >&2 2>&1 &&
            ! python3 -m pip install -q --disable-pip-version-check --target "$tmp" "$1==$2" >&2; then
            rm -rf "$tmp"
            return 1
        fi
        mv -T "$tmp" "$dir" 2>/dev/null || rm -rf "$tmp"
    fi
    printf '%s\n' "$dir"
}

# Writes the chosen variables for plain cargo. Leaves the file untouched if it is up to date.
write_local_config() {
    local file=$ROOT/.cargo/local.toml name text=''
    for name in ${MESHKIT_CHOSEN:-}; do text+="$name = \"${!name}\""$'\n'; done
    if [[ -z $text ]]; then
        rm -f "$file"
        return
    fi
    text="# Written by scripts/setup.sh for this machine; not kept in git."$'\n[env]\n'$text
    [[ -f $file && $(<"$file")$'\n' == "$text" ]] || printf '%s' "$text" >"$file"
}

# on_huge_pages COMMAND...: makes the allocator of rustc ask for huge pages, which saves up to a tenth of its time.
# Use it only for commands that compile, because nodes read the same variable.
on_huge_pages() { MALLOC_CONF=thp:always,metadata_thp:always,dirty_decay_ms:-1 "$@"; }

# cargo_build ARGUMENT...: runs cargo build in the tree.
cargo_build() { (cd "$ROOT" && on_huge_pages cargo build --locked "$@"); }

# build_programs [NAME...]: builds these programs, or all. --workspace gives external crates the same features in both
# cases, so that none is compiled twice.
# shellcheck disable=SC2120 # The names are optional.
build_programs() {
    [[ -x $TARGET_DIR/debug/meshkit-node ]] || say "this is the tree's first build: docs/internals/building.md says how long it takes"
    cargo_build --workspace "${@/#/--bin=}"
}

# Checks the free space first, because a full disk causes misleading errors in the middle of a build.
check_space() {
    local folder=$TARGET_DIR free needed=3
    [[ -d $TARGET_DIR/debug ]] || needed=12
    while [[ ! -d $folder ]]; do folder=$(dirname "$folder"); done
    free=$(($(df -Pk "$folder" | awk 'NR == 2 { print $4 }') / 1048576))
    [[ $free -ge $needed ]] || die "$free GB are free in $folder; a build needs $needed GB. Make room, or set CARGO_TARGET_DIR \
to a folder on a larger disk. (You can delete $TARGET_DIR/debug/incremental at any time.)"
}

setup_rust
setup_compiler
setup_make
# Cargo's build folder: $CARGO_TARGET_DIR, or else target/ in the tree.
TARGET_DIR=${CARGO_TARGET_DIR:-$ROOT/target}
[[ $TARGET_DIR == /* ]] || TARGET_DIR=$ROOT/$TARGET_DIR
check_space
setup_libclang
# The crate `cc` prefers this variable to CXX, which stays the real compiler.
[[ -n ${HOST_CXX:-} ]] || choose HOST_CXX "$ROOT/scripts/unity-cxx.sh"
write_local_config
if [[ ${BASH_SOURCE[0]} == "$0" ]]; then
    say "cargo is ready: cargo build --workspace"
fi
