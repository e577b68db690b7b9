#!/usr/bin/env bash
# klamm-node.sh server|check FILE [OPTION]...
# Runs `klamm server` or `klamm check` with the settings that replace Strimzi's Java agents.
set -euo pipefail

if [ $# -lt 2 ]; then
  echo "USAGE: $0 server|check server.properties [--override property=value]*" >&2
  exit 1
fi

# Strimzi deletes quorum-state before every start.
overrides=(--override klamm.quorum.state.backup.enable=true)

# Strimzi writes the node's files to /tmp, a volume that outlives a restart of the container.
runtime=$(dirname "$2")

# A shell that `kubectl exec` opened has no agent in KAFKA_OPTS, so start from the file that Strimzi has written.
agent_config=$runtime/kafka-agent.properties
[ -f "$agent_config" ] || agent_config=

# Split without expanding file names. `read` fails at the end of its input, because there is no NUL delimiter.
read -r -d '' -a options <<<"${KAFKA_OPTS:-}" || true
other_options=()
for option in "${options[@]}"; do
  case $option in
    -javaagent:*/kafka-agent*.jar=*)
      agent_config=${option#*.jar=}
      ;;
    -javaagent:*/jmx_prometheus_javaagent*.jar=*)
      # The argument is [HOST:]PORT:RULES_FILE.
      address=${option#*.jar=}
      address=${address%:*}
      [[ $address == *:* ]] || address=0.0.0.0:$address
      overrides+=(--override "klamm.metrics.listeners=$address")
      ;;
    *)
      other_options+=("$option")
      ;;
  esac
done
[ -z "$agent_config" ] || overrides+=(--override "klamm.strimzi.agent.config=$agent_config")
export KAFKA_OPTS="${other_options[*]}"

# Strimzi sets LOG_DIR to a read-only directory and expects the log on standard output.
unset LOG_DIR
# Strimzi always sets a heap size, which would cause a warning that no user can fix.
unset KAFKA_HEAP_OPTS

# A new pod has a new address. While DNS caches still have the old one, the node would join the ISR although clients and
# other nodes cannot reach it. The hidden marker survives Strimzi's `rm /tmp/*` when a container restarts. Its name depends on
# /etc/hosts, which has the pod's address, because a replaced sandbox changes that too.
marker=$runtime/.klamm-dns-wait-done-$(cksum </etc/hosts 2>/dev/null | tr ' ' - || true)
if [ "$1" = server ] && [ -n "${KUBERNETES_SERVICE_HOST:-}" ] && [ ! -e "$marker" ]; then
  seconds=${KLAMM_DNS_CACHE_SECONDS:-30}
  if [[ ! $seconds =~ ^[0-9]+$ ]]; then
    echo "KLAMM_DNS_CACHE_SECONDS is '$seconds'. Set it to a whole number of seconds." >&2
    exit 1
  fi
  if [ "$seconds" -gt 0 ]; then
    echo "Waiting $seconds s (KLAMM_DNS_CACHE_SECONDS) until no DNS cache has an outdated record for this pod." >&2
    sleep "$seconds"
    : >"$marker"
  fi
fi
exec "${KLAMM_BIN:-klamm}" "$1" "$2" "${overrides[@]}" "${@:3}"
