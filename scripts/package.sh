#!/usr/bin/env bash
# Builds the files of a release: two Debian packages, a tarball, the Python wheel, the Helm chart, an image recipe and SHA256SUMS.
#
#   scripts/package.sh [--programs DIR] [--out DIR] [--base IMAGE] [--fast]
#
#   --programs DIR   package the meshkit-node, mesh and static/mesh in DIR instead of building them.
#   --out DIR        write the files there, replacing those of an earlier run (default: target/packages).
#   --base IMAGE     base of the container image (default: debian:12-slim).
#   --fast           compress lightly and build no image, for tests.
#
# It needs Debian's dpkg-dev and python3-venv. The image is built if podman, buildah or docker already has its base.
set -euo pipefail
umask 022
root=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.." && pwd)

fail() {
    echo "package: $*" >&2
    exit 1
}

build_programs() {
    # shellcheck source=scripts/setup.sh
    . "$root/scripts/setup.sh"
    commit=$("$root/scripts/commit.sh")
    "$root/scripts/dist.sh"
    programs=$TARGET_DIR/dist-pgo
}

# Fails unless all programs have this version and one commit: the tree's if this script built them, or else the node's.
check_versions() {
    local name program found wanted
    for name in meshkit-node mesh static/mesh; do
        program=$programs/$name
        [[ $name != static/mesh || -e $program ]] || continue
        [[ -x $program ]] || fail "cannot package $program: there is no such program"

        found=$("$program" --version | cut -d' ' -f2-)
        if [[ $name == meshkit-node && -z $commit && $found =~ \((.+)\)$ ]]; then commit=${BASH_REMATCH[1]}; fi
        wanted=$version${commit:+ ($commit)}
        [[ $found == "$wanted" ]] || fail "cannot package $program: its version is $found, and not $wanted"
    done
    case $commit in
    '') echo "package: the programs name no commit, because scripts/dist.sh did not build them" >&2 ;;
    unknown | *-modified) echo "package: the programs were not built from a clean checkout; their version is $wanted" >&2 ;;
    esac
}

# stage_program NAME FILE: copies a program without its symbols.
stage_program() {
    local program=$programs/$1
    strip --remove-section=.comment -o "$2" "$program"
    chmod 755 "$2"
}

# Lays out the files that go under /usr (Debian package) or /usr/local (tarball).
stage_prefix() {
    local sample share=$prefix/share
    mkdir -p "$prefix"/{bin,lib/meshkit/static} "$share"/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
    stage_program meshkit-node "$prefix/bin/meshkit-node"
    stage_program mesh "$prefix/bin/mesh"
    if [[ -e $programs/static/mesh ]]; then
        stage_program static/mesh "$prefix/lib/meshkit/static/mesh"
    else
        echo "package: the files will have no static mesh, because $programs/static/mesh is missing" >&2
    fi
    "$prefix/bin/mesh" completions bash >"$share/bash-completion/completions/mesh"
    "$prefix/bin/mesh" completions zsh >"$share/zsh/vendor-completions/_mesh"
    "$prefix/bin/mesh" completions fish >"$share/fish/vendor_completions.d/mesh.fish"
    install -D -m 644 -t "$prefix/lib/systemd/system" "$root"/deploy/systemd/*.{service,timer}
    install -D -m 644 -t "$share/meshkit/samples/cache" "$root"/samples/cache/*.py
    for sample in visits greeter consumer; do
        install -D -m 644 -t "$share/meshkit/samples/$sample" "$root/samples/$sample"/*.*
    done
    install -D -m 644 -t "$share/doc/meshkit" "$root"/{README.md,NOTICE}
    install -m 644 "$root/deploy/regions/witness.toml" "$share/meshkit"
    "$prefix/bin/meshkit-node" config print-default >"$share/meshkit/node.toml"
}

# Prints the packages of the shared libraries that the programs link to. dpkg-shlibdeps needs a debian/control, even if empty.
library_depends() {
    install -D /dev/null "$work/debian/control"
    (cd "$work" && dpkg-shlibdeps -O "$prefix"/bin/*) | sed 's/^shlibs:Depends=//'
}

# make_deb NAME [LIBRARIES]: packs $work/NAME with the control files in deploy/debian/NAME.
make_deb() {
    local tree=$work/$1 from=$root/deploy/debian/$1
    install -D -m 644 -t "$tree/usr/share/doc/$1" "$root/deploy/debian/copyright"
    printf '%s (%s) stable; urgency=medium\n\n  * Release %s.\n\n -- %s  %s\n' "$1" "$version" "$version" "$maintainer" \
        "$(date -uR -d "@$SOURCE_DATE_EPOCH")" | gzip -9n >"$tree/usr/share/doc/$1/changelog.gz"
    install -D -m 755 -t "$tree/DEBIAN" "$from"/{pre,post}*
    {
        sed "s/@ARCHITECTURE@/$(dpkg --print-architecture)/; s/@LIBRARIES@/${2:-}/" "$from/control"
        printf 'Version: %s\nMaintainer: %s\nInstalled-Size: %s\n' "$version" "$maintainer" \
            "$(du -sk --apparent-size "$tree/usr" | cut -f1)"
    } >"$tree/DEBIAN/control"
    (cd "$tree" && find usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum >DEBIAN/md5sums)
    dpkg-deb --root-owner-group "-Z$deb_compressor" "-z$level" --build "$tree" "$files" >/dev/null
}

make_tarball() {
    local name
    name=meshkit-$version-$(uname -m)-linux
    cp -a "$prefix" "$work/$name"
    install -m 644 "$root/LICENSE" "$work/$name/share/doc/meshkit"
    mv "$work/$name"/share/zsh/{vendor-completions,site-functions}
    sed -i 's|=/usr/bin/mesh|=/usr/local/bin/mesh|' "$work/$name"/lib/systemd/system/*
    tar -C "$work" --sort=name --owner=0 --group=0 --mtime="@$SOURCE_DATE_EPOCH" -c "$name" | gzip -n "-$level" >"$files/$name.tar.gz"
}

# Writes the archive that `helm package` would, but with fixed times and owners, and without needing Helm.
make_chart() {
    tar -C "$root/deploy/helm" --sort=name --owner=0 --group=0 --mode=u=rwX,go=rX --mtime="@$SOURCE_DATE_EPOCH" -c meshkit |
        gzip -n "-$level" >"$files/meshkit-$version.tgz"
}

make_wheel() {
    "$root/scripts/clients.sh" sdk
    "$root/scripts/python.sh" -m build --no-isolation --wheel -o "$files" "$root/api/python" >"$work/wheel.log" 2>&1 ||
        fail "cannot build the wheel: $(cat "$work/wheel.log")"
    python3 -m zipfile -e "$files"/*.whl "$work/python3-meshkit/usr/lib/python3/dist-packages"
    # Without this list, pip refuses to uninstall files that belong to dpkg.
    rm "$work"/python3-meshkit/usr/lib/python3/dist-packages/*.dist-info/RECORD
}

make_image() {
    local engine tag=meshkit:$version archive=$files/meshkit-$version-image.tar
    for engine in podman buildah docker; do
        timeout 30 "$engine" inspect --type image "$base" >/dev/null 2>&1 || continue
        "$engine" build --build-arg "BASE=$base" --target node -t "$tag" -f "$files/Containerfile" "$files" >&2
        if [[ $engine == buildah ]]; then
            buildah push --quiet "$tag" "oci-archive:$archive:$tag"
        else
            "$engine" save -o "$archive" "$tag"
        fi
        return
    done
    echo "package: no image was built, because no container engine has $base. To build it:" >&2
    echo "  docker build --target node -t $tag -f $out/Containerfile $out" >&2
}

# Removes only files that this script makes, so that `meshkit_*.deb` matches one version.
publish() {
    (cd "$files" && sha256sum -- *) >"$work/SHA256SUMS"
    rm -f "$out"/{meshkit_*.deb,python3-meshkit_*.deb,meshkit-*.whl,meshkit-*.tgz,meshkit-*-linux.tar.gz,meshkit-*-image.tar}
    mv "$files"/* "$work/SHA256SUMS" "$out"
    echo "package: wrote to $out"
    (cd "$out" && cut -d' ' -f3 SHA256SUMS | xargs du -h SHA256SUMS)
}

programs='' commit='' out=$root/target/packages base=debian:12-slim
deb_compressor=xz level=6 image=true
while [[ $# -gt 0 ]]; do
    case $1 in
    --programs | --out | --base)
        [[ -n ${2:-} ]] || fail "$1 needs a value"
        printf -v "${1#--}" %s "$2"
        shift
        ;;
    --fast) deb_compressor=gzip level=1 image=false ;;
    -h | --help) exec sed -n '2,/^set/s/^# \?//p' "$0" ;;
    *) fail "unknown argument '$1'; see --help" ;;
    esac
    shift
done
for tool in dpkg-deb dpkg-shlibdeps strip python3; do
    command -v "$tool" >/dev/null || fail "cannot find $tool (Debian: apt-get install dpkg-dev python3-venv)"
done

version=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"/\1/p' "$root/Cargo.toml")
maintainer="${DEBFULLNAME:-The MeshKit authors} <${DEBEMAIL:-maintainers@meshkit.example}>"
mkdir -p -- "$out"
out=$(realpath -- "$out")
[[ -n $programs ]] || build_programs
check_versions
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$root" log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH
work=$(mktemp -d "$out/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT
files=$work/files prefix=$work/meshkit/usr
mkdir -p "$files" "$work/meshkit/DEBIAN"

stage_prefix
make_tarball
libraries=$(library_depends)
make_deb meshkit "$libraries"
make_wheel
make_deb python3-meshkit
make_chart
install -m 644 "$root/deploy/container/Containerfile" "$files"
if $image; then make_image; fi
publish
