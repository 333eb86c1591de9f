#!/usr/bin/env bash
# Prints the folder that holds a tool of the checks. If the tool is not on PATH, installs it into $MESHKIT_CACHE/tools.
#
#   PATH=$(scripts/tool.sh NAME):$PATH
#
#   - actionlint   lints the workflows
#   - cargo-deny   enforces deny.toml
#   - glewlwyd     an OpenID Connect provider, which tests sign-on
#   - helm         renders and installs the chart
#   - kubernetes   etcd, kube-apiserver, kube-controller-manager, kube-scheduler and kubectl, which test the chart
#   - mdbook       builds the manual's site
#   - nginx        and traefik, which test the recipes of docs/services/gateways.md
#   - prometheus   the server, which tests the printed scrape configuration
#   - promtool     tests the alert rules and checks the metrics' format
#
# Glewlwyd, nginx and Prometheus' programs are unpacked from Debian's or Ubuntu's packages. The others come from conda-forge, through
# micromamba. Without micromamba, cargo-deny is compiled. If a tool is unavailable, the script exits with 1, and the last
# line on stderr is the reason.
set -euo pipefail

name=${1:-}
programs=("$name") version='' sources=(from_conda_forge) remedy='install micromamba, with access to conda-forge'
case $name in
actionlint) version=1.7.12 packages=("actionlint=$version") ;;
cargo-deny) version=0.19.0 packages=("cargo-deny=$version") sources+=(from_crates_io) ;;
helm) version=4.2.0 packages=("kubernetes-helm=$version") ;;
mdbook) version=0.5.2 packages=("mdbook=$version" mdbook-mermaid=0.17.0) programs+=(mdbook-mermaid) ;;
kubernetes)
    version=1.34.3 packages=("kubernetes-server=$version" "kubernetes-client=$version" etcd=3.4.16)
    programs=(etcd kube-apiserver kube-controller-manager kube-scheduler kubectl)
    ;;
traefik) version=3.7.1 packages=("traefik=$version") ;;
glewlwyd | nginx | prometheus | promtool) sources=(from_debian) remedy='use Debian or Ubuntu, with access to its packages' ;;
*)
    echo "tool: unknown tool '$name'; the tools are actionlint, cargo-deny, glewlwyd, helm, kubernetes, mdbook, nginx, prometheus, promtool and traefik" >&2
    exit 2
    ;;
esac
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

# The package is only unpacked, because installing it would start a server. Private package lists need
# neither root nor apt's lock.
from_debian() {
    local package apt=(timeout --kill-after=10 300 apt-get -qq -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work/cache")
    command -v apt-get >/dev/null || return 1
    echo "tool: unpacking the system's package of $name into $kept"
    mkdir -p "$work"/{lists/partial,cache}
    "${apt[@]}" update 2>&1 | grep -v unsandboxed
    # Glewlwyd also needs its libraries, modules and schema. They are kept in `root`, beside the program.
    if [[ $name == glewlwyd ]]; then
        "${apt[@]}" install --download-only --no-install-recommends -o Debug::NoLocking=1 "$name" dbconfig-no-thanks || return 1
        for package in "$work"/cache/archives/*.deb; do dpkg-deb -x "$package" "$work/root" || return 1; done
        install -D "$work"/{root/,}usr/bin/glewlwyd && mkdir "$work/kept" && mv "$work/root" "$work/kept"
        return
    fi
    # Debian 13 has a package for promtool; earlier releases ship it with the server.
    for package in "$name" prometheus; do
        (cd "$work" && "${apt[@]}" download "$package" 2>/dev/null && dpkg-deb -x "$package"_*.deb .) &&
            { [[ ! -x $work/usr/sbin/$name ]] || install -D "$work/usr/"{sbin,bin}"/$name"; } &&
            [[ -x $work/usr/bin/$name ]] && return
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
