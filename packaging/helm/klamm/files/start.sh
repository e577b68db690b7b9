#!/usr/bin/env bash
# Completes the configuration for this pod, formats an empty volume, and runs the node.
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"

readonly PROPERTIES=$RUNTIME/server.properties PAUSE_FILE=$MOUNTS/state/recovery
id=$(node_id)
host=$CHART_POD_NAME.$CHART_DOMAIN

external_address() {
  local external_host=${CHART_EXTERNAL_HOST:-$CHART_HOST_IP} port=9095
  [[ $external_host != *:* ]] || external_host=[$external_host]
  [ -z "${CHART_FIRST_NODE_PORT:-}" ] || port=$((CHART_FIRST_NODE_PORT + id))
  echo "${external_host//\{id\}/$id}:$port"
}

node_properties() {
  local roles=() listeners=() advertised=() super_users=() file
  if [ "$CHART_POOL" = broker ]; then
    roles+=(broker)
    listeners+=(CLIENT://:9092 INTERNAL://:9094)
    advertised+=("CLIENT://$host:9092" "INTERNAL://$host:9094")
    [ -z "${CHART_RACK_LABEL:-}" ] || echo "broker.rack=\${chartnode:$CHART_NODE_NAME:$CHART_RACK_LABEL}"
  fi
  if [ -v CHART_EXTERNAL_HOST ]; then
    listeners+=(EXTERNAL://:9095)
    advertised+=("EXTERNAL://$(external_address)")
  fi
  if is_controller; then
    roles+=(controller)
    listeners+=(CONTROLLER://:9093)
    advertised+=("CONTROLLER://$host:9093")
    echo controller.quorum.auto.join.enable=true
  fi
  if [ -v CHART_SUPER_USERS ]; then
    for file in "$MOUNTS"/node-users/*; do super_users+=("User:${file##*/}"); done
    (IFS=';' && echo "super.users=${super_users[*]}${CHART_SUPER_USERS:+;$CHART_SUPER_USERS}")
  fi
  local IFS=,
  printf '%s\n' "node.id=$id" "process.roles=${roles[*]}" "listeners=${listeners[*]}" "advertised.listeners=${advertised[*]}"
}

# Runs a command, and exits on SIGTERM, which a container's first process ignores unless it has a handler.
run_until_terminated() {
  "$@" &
  trap 'kill $! || true; exit 0' TERM
  wait $!
  trap - TERM
}

# A new pod has a new address. While DNS caches still have the old one, the node could catch up and become a leader that
# neither clients nor followers reach. The first lookup comes last, because it could put a missing record into the cache.
wait_for_dns() {
  local deadline=$((SECONDS + CHART_DNS_CACHE_SECONDS + 60))
  echo "Waiting $CHART_DNS_CACHE_SECONDS s (dnsCacheSeconds) until no DNS cache has an outdated record for $host."
  sleep "$CHART_DNS_CACHE_SECONDS"
  # Kubernetes publishes the address some time after the container has started. /etc/hosts always has it.
  until [[ $'\n'$(getent -s dns ahosts "$host.") == *$'\n'"$CHART_POD_IP "* ]]; do
    if ((SECONDS >= deadline)); then
      echo "Starting although $host does not resolve to $CHART_POD_IP. Check the cluster's DNS and clusterDomain." >&2
      break
    fi
    sleep 1
  done
  : >"$RUNTIME/resolved-$CHART_POD_IP"
}

# Formats an empty volume. Klamm decides whether the node founds the quorum or joins it, and waits until it has the evidence.
prepare_volume() {
  local options=(--pause-file "$PAUSE_FILE") list
  if [ -v CHART_CLUSTER_ID_PREFIX ]; then
    options+=(--cluster-id-prefix "$CHART_CLUSTER_ID_PREFIX")
  else
    options+=(--cluster-id="$(<"$MOUNTS/state/clusterId")")
  fi
  for list in controllers nodes; do
    [ ! -f "$MOUNTS/state/$list" ] || options+=("--$list" "$(<"$MOUNTS/state/$list")")
  done
  run_until_terminated klamm container prepare "$PROPERTIES" "${options[@]}"
}

# /tmp survives a restart of the container.
rm -f "$RUNTIME/in-sync"
write_credentials
if [ -d "$MOUNTS/users" ]; then
  users=$(jaas_users users)
  write_secret users.jaas "$PLAIN_MODULE$users;"
fi
# The properties are in the pod's specification, so a restarted container keeps those of its revision.
write_secret admin.properties "$CHART_ADMIN_PROPERTIES"
properties=$CHART_PROPERTIES$'\n'$(node_properties)
write_secret server.properties "$properties"
# A restarted container keeps its address, unless Kubernetes has also replaced the pod's sandbox.
if ((CHART_DNS_CACHE_SECONDS > 0)) && [ ! -e "$RUNTIME/resolved-$CHART_POD_IP" ]; then
  run_until_terminated wait_for_dns
fi
if ! is_formatted || [ -e "$PAUSE_FILE" ]; then
  prepare_volume
fi
exec klamm server "$PROPERTIES"
