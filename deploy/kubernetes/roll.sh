#!/bin/sh
# Replaces the nodes' pods that do not have the StatefulSet's current template, one at a time. Safe to run again.
#
#   ./roll.sh [NAMESPACE]
#
# It evicts the pods instead of deleting them, so the API server refuses any step that breaks the disruption budget.
# ROLL_TIMEOUT is the number of seconds to wait for each step (900).
set -eu

namespace=${1:-meshkit}
timeout=${ROLL_TIMEOUT:-900}

kube() { kubectl -n "$namespace" "$@"; }
field() { kube get statefulset/meshkit -o "jsonpath={$1}"; }

# wait_until DESCRIPTION COMMAND...
wait_until() {
    description=$1 deadline=$(($(date +%s) + timeout))
    shift
    "$@" && return
    echo "waiting until $description"
    until "$@" 2>/dev/null; do
        if [ "$(date +%s)" -ge "$deadline" ]; then
            echo "cannot continue: timed out waiting until $description. Repair the unready pod, and run this again" >&2
            kube get pods -l app=meshkit >&2
            exit 1
        fi
        sleep 1
    done
}

is_observed() { [ "$(field .status.observedGeneration)" = "$generation" ]; }

is_available() { [ "$(field .status.availableReplicas)" = "$replicas" ]; }

# evict POD UID
evict() {
    printf '{"apiVersion":"policy/v1","kind":"Eviction","metadata":{"name":"%s"},"deleteOptions":{"preconditions":{"uid":"%s"}}}' "$1" "$2" |
        kube create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" -f - >/dev/null || is_replaced "$1" "$2"
}

# is_replaced POD UID
is_replaced() {
    current=$(kube get "pod/$1" --ignore-not-found -o 'jsonpath={.metadata.uid}') && [ -n "$current" ] && [ "$current" != "$2" ]
}

generation=$(field .metadata.generation)
replicas=$(field .spec.replicas)
wait_until "the controller has seen the StatefulSet" is_observed
revision=$(field .status.updateRevision)
outdated=$(kube get pods -l "app=meshkit,controller-revision-hash!=$revision" -o \
    'jsonpath={range .items[*]}{.metadata.name},{.metadata.uid},{.status.conditions[?(@.type=="Ready")].status}{"\n"}{end}')

# Unready pods go first: the quorum does not depend on them, and the new template may repair them.
for entry in $(echo "$outdated" | grep -v ',True$') $(echo "$outdated" | grep ',True$'); do
    pod=${entry%%,*} rest=${entry#*,}
    uid=${rest%,*} ready=${rest#*,}
    [ "$ready" != True ] || wait_until "all pods are available" is_available
    wait_until "the disruption budget allows evicting $pod" evict "$pod" "$uid"
    wait_until "$pod is replaced" is_replaced "$pod" "$uid"
done
wait_until "all pods are available" is_available
echo "all $replicas pods run revision $revision"
