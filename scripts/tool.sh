#!/usr/bin/env bash
# Prints the folder that holds a tool of the checks. If the tool is not on PATH, installs it into $MESHKIT_CACHE/tools.
#
#   PATH=$(scripts/tool.sh NAME):$PATH
#
#   - actionlint   lints the workflows
#   - bubblewrap   `bwrap`, for the recipe of docs/services/isolation.md
#   - cargo-deny   enforces deny.toml
#   - etcd         and etcdctl, which the benchmarks compare with
#   - gitea        a Git server, for a recipe of docs/services/recipes.md
#   - glewlwyd     an OpenID Connect provider, which tests sign-on
#   - helm         renders and installs the chart
#   - kubernetes   etcd, kube-apiserver, kube-controller-manager, kube-scheduler and kubectl, which test the chart
#   - litestream   reads the keys' databases that 0.5.0 has stored
#   - mdbook       builds the manual's site
#   - nginx        haproxy and traefik, which test the recipes of docs/services/gateways.md
#   - postgresql   and redis, which test the recipes of docs/services/fencing.md
#   - prometheus   the server, which tests the printed scrape configuration
#   - promtool     tests the alert rules and checks the metrics' format
#   - seaweedfs    `weed`, an S3 server for those databases
#   - tomcat       catalina.sh and a Java runtime, for a recipe of docs/services/recipes.md
#
# Bubblewrap, Glewlwyd, HAProxy, nginx, PostgreSQL, Prometheus, Redis and Tomcat are unpacked from Debian's or Ubuntu's packages.
# They are never installed, because that would start most of them. The other tools come from conda-forge, through micromamba.
# Without micromamba, cargo-deny is compiled. If a tool is unavailable, the script exits with 1, and the last line on stderr
# is the reason.
set -euo pipefail

name=${1:-}
programs=("$name") version='' sources=(from_conda_forge) remedy='install micromamba, with access to conda-forge'
case $name in
actionlint) version=1.7.12 packages=("actionlint=$version") ;;
cargo-deny) version=0.19.0 packages=("cargo-deny=$version") sources+=(from_crates_io) ;;
etcd) version=3.4.16 packages=("etcd=$version") programs+=(etcdctl) ;;
gitea) version=1.25.5 packages=("gitea=$version") ;;
helm) version=4.2.0 packages=("kubernetes-helm=$version") ;;
mdbook) version=0.5.2 packages=("mdbook=$version" mdbook-mermaid=0.17.0) programs+=(mdbook-mermaid) ;;
kubernetes)
    version=1.34.3 packages=("kubernetes-server=$version" "kubernetes-client=$version" etcd=3.4.16)
    programs=(etcd kube-apiserver kube-controller-manager kube-scheduler kubectl)
    ;;
litestream) version=0.5.10 packages=("litestream=$version") ;;
seaweedfs) version=4.18 packages=("seaweedfs=$version") programs=(weed) ;;
traefik) version=3.7.1 packages=("traefik=$version") ;;
bubblewrap) debs=(bubblewrap) programs=(bwrap) ;;
glewlwyd) debs=(glewlwyd dbconfig-no-thanks) ;;
haproxy | nginx | prometheus) debs=("$name") ;;
postgresql) debs=(postgresql postgresql-client) programs=(postgres initdb psql) ;;
promtool) debs=(prometheus) ;;
redis) debs=(redis-server redis-tools) programs=(redis-server redis-cli) ;;
tomcat) debs=(tomcat10-common libtomcat10-java libeclipse-jdt-core-java) programs=(catalina.sh) ;;
*)
    echo "tool: unknown tool '$name'; the head of $0 lists the tools" >&2
    exit 2
    ;;
esac
[[ -z ${debs:-} ]] || sources=(from_debian) remedy='use Debian or Ubuntu, with access to its packages'
kept=${MESHKIT_CACHE:-$HOME/.cache/meshkit}/tools/$name${version:+-$version}
# A folder with fewer programs is from an earlier version of this script.
[[ ${#programs[@]} -eq 1 ]] || kept+=-${#programs[@]}

# Before 0.18, cargo-deny does not know the licence texts that the tree uses.
is_recent() {
    [[ $name != cargo-deny ]] || { echo 'cargo-deny 0.18' && "$1/cargo-deny" --version; } | sort -C -V
}

# Each source puts the programs into $work/usr/bin.
from_conda_forge() {
    command -v micromamba >/dev/null || return 1
    echo "tool: fetching ${packages[*]} from conda-forge into $kept"
    CONDA_PKGS_DIRS=$work/packages timeout --kill-after=10 300 micromamba create --quiet --yes \
        --root-prefix "$work/root" --prefix "$work/usr" --override-channels --channel conda-forge "${packages[@]}"
}

# Unpacks the packages and their missing dependencies into the folder `root`, and writes a script for each program, which
# runs it from there. Private package lists need neither root nor apt's lock.
from_debian() {
    local package program apt=(timeout --kill-after=10 300 apt-get -qq -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work/cache")
    command -v apt-get >/dev/null || return 1
    echo "tool: unpacking the system's packages of $name into $kept"
    mkdir -p "$work"/{lists/partial,cache,kept,usr/bin}
    "${apt[@]}" update 2>&1 | grep -v unsandboxed
    "${apt[@]}" install --download-only --reinstall --no-install-recommends -o Debug::NoLocking=1 "${debs[@]}" || return 1

    for package in "$work"/cache/archives/*.deb; do dpkg-deb -x "$package" "$work/kept/root" || return 1; done
    [[ $name != tomcat ]] || link_java || return 1
    for program in "${programs[@]}"; do write_starter "$program" || return 1; done
}

# Debian's Java reaches its settings through links to /etc, so they must point to the unpacked files instead.
link_java() {
    local link target
    while IFS= read -r link; do
        target=$work/kept/root$(readlink "$link")
        [[ ! -e $target ]] || ln -sfnr "$target" "$link" || return 1
    done < <(find "$work/kept/root" -type l -lname '/*')
}

# write_starter PROGRAM: writes the script that runs a program with the unpacked libraries. apt leaves out a dependency
# that is installed already, so the program may also be the system's.
write_starter() {
    local path java settings=''
    for java in "$work"/kept/root/usr/lib/jvm/*/bin/java; do
        [[ ! -x $java ]] || printf -v settings 'JRE_HOME=%q ' "$(dirname "${java/#"$work/kept"/"$kept"}")/.."
    done

    for path in {"$work/kept/root",}/usr/{lib/postgresql/*/bin,share/tomcat10/bin,sbin,bin}/"$1"; do
        [[ -x $path ]] || continue
        printf '#!/bin/bash\n%sLD_LIBRARY_PATH=%q exec %q "$@"\n' "$settings" \
            "$kept/root/usr/lib/$(uname -m)-linux-gnu" "${path/#"$work/kept"/"$kept"}" >"$work/usr/bin/$1"
        chmod +x "$work/usr/bin/$1"
        return
    done
    return 1
}

from_crates_io() {
    command -v cargo >/dev/null || return 1
    echo "tool: compiling $name $version into $kept, which takes several minutes"
    timeout --kill-after=10 1800 cargo install --quiet --locked --root "$work/usr" --target-dir "$work/target" "$name@$version"
}

install_tool() {
    local source
    mkdir -p "$(dirname "$kept")" && work=$(mktemp -d "$kept.download.XXXXXX") || return 1
    trap 'rm -rf "$work"' EXIT
    for source in "${sources[@]}"; do
        if "$source" && mkdir -p "$work/kept" && cp -L "${programs[@]/#/$work/usr/bin/}" "$work/kept"; then
            # The rename is atomic. It fails if a concurrent run has finished first.
            mv -T "$work/kept" "$kept" 2>/dev/null || [[ -d $kept ]]
            return
        fi
        rm -rf "${work:?}"/{usr,kept}
    done
    return 1
}

if paths=$(type -P "${programs[@]}") && found=$(dirname "${paths%%$'\n'*}") && is_recent "$found"; then
    echo "$found"
elif [[ -d $kept ]] || install_tool >&2; then
    echo "$kept"
else
    echo "tool: cannot install $name: put ${programs[*]} on PATH, or $remedy" >&2
    exit 1
fi
