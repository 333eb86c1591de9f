#!/bin/sh
# Generates the files that derive from others in deploy/:
#
# - the Helm chart's copies of the alert rules and the dashboards. Some tools, such as Flux, drop symbolic links.
# - deploy/kubernetes/meshkit.yaml, from the chart with its default values.
#
#   scripts/manifests.sh [--check]
#
# With --check it changes nothing, and fails if the manifest differs. `./check tidy` compares the copies.
set -eu
cd "$(dirname "$0")/.."

chart=deploy/helm/meshkit
file=deploy/kubernetes/meshkit.yaml

copy_into_chart() {
    rm -rf "$chart/files"
    mkdir "$chart/files"
    cp -R deploy/prometheus/rules deploy/grafana/dashboards "$chart/files"
}

render() {
    helm=$(scripts/tool.sh helm)/helm
    objects=$("$helm" template meshkit "$chart" --namespace meshkit)
}

print_manifest() {
    printf '%s\n' '# Generated from deploy/helm/meshkit by scripts/manifests.sh. Do not edit.' \
        'apiVersion: v1' 'kind: Namespace' 'metadata:' '  name: meshkit' "$objects"
}

case ${1:-} in
"")
    copy_into_chart
    render
    print_manifest >"$file"
    ;;
--check)
    render
    print_manifest | diff -u "$file" - || {
        echo "$file differs from the chart: run scripts/manifests.sh" >&2
        exit 1
    }
    ;;
*)
    echo "usage: scripts/manifests.sh [--check]" >&2
    exit 2
    ;;
esac
