#!/usr/bin/env bash
# Replaces the pods that are older than the StatefulSet's template, one at a time and unready ones first. It evicts them,
# so the disruption budget protects the majority. It is safe to interrupt and to repeat.
#
#   configs/kubernetes/roll.sh [KUBECTL_FLAG...]     # such as --namespace NAME
#
# WAIT_SECONDS is how long to wait for each pod; default: 1800.
set -euo pipefail
flags=("$@")
kube() { kubectl ${flags[@]+"${flags[@]}"} "$@"; }

# outdated: a line `READY/NAME` for each pod of another revision, unready ones first.
outdated() {
    kube get pods --selector "app.kubernetes.io/name=flotilla,statefulset.kubernetes.io/pod-name,controller-revision-hash!=$revision" \
        -o 'jsonpath={range .items[*]}{.status.conditions[?(@.type=="Ready")].status}/{.metadata.name}{"\n"}{end}' | LC_ALL=C sort
}

evict() {
    kube create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" -f - >/dev/null \
        <<<"{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$1\"}}"
}

# Without the budget, every eviction would succeed.
kube get poddisruptionbudget flotilla >/dev/null

fields='{.metadata.namespace},{.metadata.generation},{.status.observedGeneration},{.status.updateRevision}'
fields+=',{.spec.replicas},{.status.updatedReplicas},{.status.availableReplicas}'
evicted='' said=''
while [ "$SECONDS" -lt "${WAIT_SECONDS:-1800}" ]; do
    state=$(kube get statefulset flotilla -o "jsonpath=$fields")
    IFS=, read -r namespace generation observed revision replicas updated available <<<"$state"
    news="${updated:-0} of $replicas pods are up to date, and ${available:-0} available"
    if [ "$generation" = "$observed" ]; then
        if [ "$updated" = "$replicas" ] && [ "$available" = "$replicas" ]; then
            echo "$news"
            exit
        fi
        pods=$(outdated)
        IFS=/ read -r ready pod <<<"$pods"
        if [ -n "$pod" ] && [ "$pod/$revision" != "$evicted" ] && { [ "$ready" != True ] || [ "$available" = "$replicas" ]; }; then
            if news=$(evict "$pod" 2>&1); then news="evicted $pod" evicted=$pod/$revision SECONDS=0; fi
        fi
    fi
    [ "$news" = "$said" ] || echo "$news"
    said=$news
    sleep 2
done
echo "The update is incomplete. Find out why a pod is not ready, then run this again." >&2
exit 1
