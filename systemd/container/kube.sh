#!/usr/bin/env bash
# Operates the StatefulSet of kubernetes.yaml with kubectl alone. Interrupt and repeat any command.
set -euo pipefail
usage="usage: kube.sh COMMAND [OPTIONS OF KUBECTL, such as --namespace NAME]
  rollout   replaces outdated pods one at a time, each once the cluster can do without it, and waits until all are ready
  secret    writes d/ordain.toml and d/cluster.key into the secret; ORDAIN_CONFIG names another configuration
  hold      STOPS THE ORDER: replaces all pods by ones that run no server, and that have the backups at /backups
  resume    replaces held pods by servers, and waits until all are ready"
command=${1:-}
options=("${@:2}")
k() { kubectl ${options[@]+"${options[@]}"} "$@"; }
fail() {
  echo "kube.sh: $*" >&2
  exit 1
}
field() { k get statefulset ordain --output "jsonpath={$1}"; }
is_held='.spec.containers[*].env[?(@.name=="ORDAIN_HOLD")].value'
# One line for each pod, the last server first. A field that is not set is empty.
pods() {
  k get pods --selector app.kubernetes.io/name=ordain --output "jsonpath={range .items[*]}{.metadata.name},{.metadata.uid},\
{.metadata.labels.controller-revision-hash},{.status.conditions[?(@.type==\"Ready\")].status},{.metadata.deletionTimestamp},\
{$is_held},{.status.phase}{\"\\n\"}{end}" | sort -r
}

# Says why it waits, whenever that changes. It gives up after half an hour without a step.
said=''
stepped=$SECONDS
pause() {
  [ "${1//[0-9]/}" = "${said//[0-9]/}" ] || echo "waiting: $1"
  said=$1
  if ((SECONDS - stepped > 1800)); then fail "gave up after 30 minutes: $1"; fi
  sleep 1
}
step() {
  echo "$1"
  said=''
  stepped=$SECONDS
}

# The budget decides together with all other evictions, such as those of a drain.
evict() {
  k create --raw "/api/v1/namespaces/$(field .metadata.namespace)/pods/$1/eviction" --filename - <<END
{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "$1"}, "deleteOptions": {"preconditions": {"uid": "$2"}}}
END
}

# Whether the cluster can do without this pod, and if not, why. A service that is in trouble is no reason. The plain
# check comes first, because its output is the one to show.
may_stop() {
  k exec "$1" -- /usr/bin/ordain status --check 2>&1 ||
    k exec "$1" -- /usr/bin/ordain status --check --ignore-services >/dev/null 2>&1
}

rollout() {
  local state generation observed revision replicas held
  local all name uid pod_revision pod_held ready ending next broken unready count why
  while :; do
    state=$(field ".metadata.generation},{.status.observedGeneration},{.status.updateRevision},{.spec.replicas},{.spec.template$is_held")
    IFS=, read -r generation observed revision replicas held <<<"$state"
    all=$(pods)
    next=''
    broken=''
    unready=''
    count=0
    while IFS=, read -r name uid pod_revision ready ending pod_held _; do
      [ -n "$name" ] || continue
      count=$((count + 1))
      held+=$pod_held
      if [ "$ready" != True ] || [ -n "$ending" ]; then unready+=" $name"; fi
      if [ "$pod_revision" = "$revision" ] || [ -n "$ending" ]; then continue; fi
      if [ "$ready" = True ]; then
        next=${next:-$name $uid}
      else
        broken=${broken:-$name $uid}
      fi
    done <<<"$all"
    if [ -n "$held" ]; then fail "the cluster is held; run \`kube.sh resume\`"; fi
    # A pod that is not ready may be waiting for just this change.
    read -r name uid <<<"${broken:-$next}"
    if [ "$generation" != "$observed" ]; then
      pause "the controller has not seen the last change"
    elif [ -z "$broken" ] && [ -n "$unready" ]; then
      pause "not ready:$unready. \`kubectl describe pod\` and \`kubectl logs\` show why"
    elif [ -z "$broken" ] && [ "$count" != "$replicas" ]; then
      pause "$count of $replicas pods exist. \`kubectl describe statefulset ordain\` shows why"
    elif [ -z "$name" ]; then
      # The order has begun. If the permission stayed, servers on empty volumes would begin another.
      k delete configmap ordain-first-start --ignore-not-found
      echo "all $replicas pods are ready and up to date"
      return
    elif [ -z "$broken" ] && ! why=$(may_stop "$name"); then
      pause "$name must not stop: $why"
    elif why=$(evict "$name" "$uid" 2>&1); then
      step "evicted $name"
    else
      pause "$name is not evicted${unready:+, and these are not ready:$unready}. $why"
    fi
  done
}

# Deletes these pods, and waits until they are gone. Each is given as NAME,UID.
replace() {
  local old=$1 left name
  while [ "$(field .metadata.generation)" != "$(field .status.observedGeneration)" ]; do
    pause "the controller has not seen the last change"
  done
  # shellcheck disable=SC2046 # One word for each pod.
  [ -z "$old" ] || k delete pod --wait=false --ignore-not-found $(cut -d , -f 1 <<<"$old")
  while left=$(pods) && left=$(cut -d , -f 1,2 <<<"$left" | grep -xF -e "${old:-none}" | cut -d , -f 1); do
    # The last servers would stay for the majority's sake. This fails where none runs.
    for name in $left; do
      if k exec "$name" -- /usr/bin/ordain stop --all >/dev/null 2>&1; then break; fi
    done
    pause "still there: ${left//$'\n'/ }$([ $((SECONDS - stepped)) -lt 60 ] || echo '. If a node is lost for good, delete it')"
  done
}

# Adds the hold and the backups to the pods' template. With an argument, it removes them.
patch() {
  local delete=${1:+\"\$patch\": \"delete\",}
  k patch statefulset ordain --patch "{\"spec\": {\"template\": {\"spec\": {
    \"volumes\": [{$delete \"name\": \"backups\", \"persistentVolumeClaim\": {\"claimName\": \"ordain-backups\"}}],
    \"containers\": [{\"name\": \"ordain\", \"env\": [{$delete \"name\": \"ORDAIN_HOLD\", \"value\": \"true\"}],
      \"volumeMounts\": [{$delete \"name\": \"backups\", \"mountPath\": \"/backups\"}]}]}}}}"
}

case $command in
  rollout) rollout ;;
  secret)
    config=${ORDAIN_CONFIG:-d/ordain.toml}
    keys=$(dirname "$config")/cluster.key
    old=$(k get secret ordain --ignore-not-found --output 'go-template={{with .data}}{{index . "cluster.key" | base64decode}}{{end}}')
    # Every step of a change of key keeps one key of the step before.
    if [ -n "$old" ] && [ -r "$keys" ] && ! grep -qiFf <(grep -oiE '[0-9a-f]{64}' <<<"$old") "$keys"; then
      fail "nothing was changed: $keys shares no key with the secret, so it is another cluster's or out of date." \
        "To begin anew, delete the secret first"
    fi
    # Unlike the client's, the server's `apply` keeps no copy of the key in an annotation.
    k create secret generic ordain --from-file "ordain.toml=$config" --from-file "$keys" \
      --dry-run=client --output json | k apply --server-side --force-conflicts --filename -
    ;;
  hold)
    if ! why=$(k get persistentvolumeclaim ordain-backups 2>&1); then
      fail "nothing was stopped; apply backups.yaml first. $why"
    fi
    patch
    all=$(pods)
    replace "$(cut -d , -f 1,2 <<<"$all")"
    while all=$(pods) && replicas=$(field .spec.replicas) && [ "$(grep -c ',,true,Running$' <<<"$all")" != "$replicas" ]; do
      pause "not all $replicas pods run yet. \`kubectl describe pod,pvc,statefulset\` shows why"
    done
    echo "all ${replicas:?} pods are held"
    ;;
  resume)
    patch away
    all=$(pods)
    replace "$(awk -F , '$6 != "" { print $1 "," $2 }' <<<"$all")"
    rollout
    ;;
  -h | --help) echo "$usage" ;;
  *)
    echo "$usage" >&2
    exit 2
    ;;
esac
