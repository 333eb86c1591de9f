#!/usr/bin/env bash
# Puts the programs of the latest release where the upgrade tests find them: target/debug/released/{meshkit-node,mesh}.
#
# Builds them once from that release's commit, and keeps them in $MESHKIT_CACHE. Later runs only create a link. Run it
# after cargo build, as ./check does, so that it reuses what the two share. Exits with 3 if the commit is unavailable.
set -euo pipefail

# shellcheck source=scripts/setup.sh
. "$(dirname -- "${BASH_SOURCE[0]}")/setup.sh"

version=0.5.0
commit=c417f564cb48c6ce7cdc197103b996c8daa01739
programs=(meshkit-node mesh)
kept=$MESHKIT_CACHE/meshkit-$version-${commit:0:7}-$(uname -m)

has_commit() { git -C "$ROOT" cat-file -e "$commit^{commit}" 2>/dev/null; }

# A shallow clone lacks the commit, so this fetches it from the remote.
fetch_commit() {
    local shallow
    has_commit && return
    shallow=$(git -C "$ROOT" rev-parse --is-shallow-repository) || return 1
    say "fetching release $version (commit ${commit:0:7}), which this clone does not have"
    if [[ $shallow == true ]]; then
        git -C "$ROOT" fetch --quiet --depth 1 origin "$commit" || git -C "$ROOT" fetch --quiet --unshallow || return 1
    else
        git -C "$ROOT" fetch --quiet origin "$commit" || return 1
    fi
    has_commit
}

# Compiles the release in a temporary folder. Its workspace crates are not optimised, because no test measures their
# speed.
build() {
    local sources=$1 options=(--locked --workspace) program member scope
    git -C "$ROOT" archive "$commit" | tar -x -C "$sources" || return 1
    # With other build settings, cargo would compile the shared external crates again, and then once more for this tree.
    { cat "$ROOT/.cargo/config.toml" && sed -n '/^\[profile\.dev/,/^$/p' "$ROOT/Cargo.toml"; } >"$sources/.cargo/config.toml"
    # The machine may lack the release's own toolchain.
    cp "$ROOT/rust-toolchain.toml" "$sources/"
    [[ ! -f $ROOT/.cargo/local.toml ]] || cp "$ROOT/.cargo/local.toml" "$sources/.cargo/"
    for program in "${programs[@]}"; do options+=(--bin "$program"); done
    # It runs without assertions, as it was shipped.
    for scope in dev dev.package.{openraft,validit}; do options+=(--config "profile.$scope.debug-assertions=false"); done
    while read -r member; do
        options+=(--config "profile.dev.package.$member.opt-level=0")
    done < <(cd "$sources" && sed -n 's/^name = "\(meshkit-.*\)"/\1/p' Cargo.lock)
    # Shares this tree's build folder to reuse the external crates. Uses another output folder to keep this tree's
    # programs.
    (cd "$sources" && RUSTC_WORKSPACE_WRAPPER='' CARGO_INCREMENTAL=0 CARGO_BUILD_BUILD_DIR=$TARGET_DIR CARGO_TARGET_DIR=$sources/target \
        on_huge_pages cargo build "${options[@]}") || return 1
    mkdir "$sources/kept"
    for program in "${programs[@]}"; do
        strip --strip-debug -o "$sources/kept/$program" "$sources/target/debug/$program" || return 1
    done
}

if [[ ! -d $kept ]]; then
    if ! fetch_commit; then
        say "release $version (commit $commit) is not in this clone and could not be fetched: see the message above. \
The upgrade tests run its programs. Fetch it (git fetch --unshallow), or put its meshkit-node and mesh into $kept."
        exit 3
    fi
    mkdir -p "$MESHKIT_CACHE"
    sources=$(mktemp -d "$MESHKIT_CACHE/.released.XXXXXX")
    trap 'rm -rf "$sources"' EXIT
    say "building release $version, which upgrade tests run beside today's programs: once on this machine, about 4 minutes"
    build "$sources" || die "release $version could not be built: see the messages above"
    # Another run may have finished first.
    mv -T "$sources/kept" "$kept" 2>/dev/null || [[ -d $kept ]] || die "could not keep the programs in $kept"
fi
mkdir -p "$TARGET_DIR/debug"
ln -sfn "$kept" "$TARGET_DIR/debug/released"
