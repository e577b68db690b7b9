#!/usr/bin/env bash
# durability.sh BROKER_COUNT MODE MIN_ISR [TOPIC:REPLICATION_FACTOR:MODE:MIN_ISR]...
# Applies the settings that the cluster stores in its metadata, where a change to the nodes' properties does not reach them:
# the cluster-wide min.insync.replicas, and the replication of the internal topics. Every step is safe to repeat.
# MODE is set, raise or keep. With keep, the value is raised only if missing replicas show that the cluster has grown.
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"

readonly BROKER_COUNT=$1 PLAN=$RUNTIME/reassignment.json
has_grown=false

# Repeats a tool until it succeeds, because the pods may be restarting. The Job's deadline limits the wait.
retry() {
  local output
  until output=$(admin "$@"); do
    echo "Repeating $1: $output" >&2
    sleep 2
  done
  echo "$output"
}

# Succeeds unless the value is missing or comes from a config provider.
is_number() {
  [[ $1 =~ ^[0-9]+$ ]]
}

# plan_replicas TOPIC FACTOR
# Prints the assignments that add replicas to the partitions that have too few, after all reassignments that add some have ended.
plan_replicas() {
  local description line partition replicas step id assignments=()
  while true; do
    description=$(retry topics --describe --topic "$1")
    [[ $description =~ Adding\ Replicas:\ [0-9] ]] || break
    sleep 2
  done
  while read -r line; do
    [[ $line =~ Partition:\ ([0-9]+)[^R]*Replicas:\ ([0-9,]+) ]] || continue
    partition=${BASH_REMATCH[1]}
    IFS=, read -r -a replicas <<<"${BASH_REMATCH[2]}"
    ((${#replicas[@]} < $2)) || continue
    for ((step = 0; ${#replicas[@]} < $2; step++)); do
      id=$(((partition + step) % BROKER_COUNT))
      [[ " ${replicas[*]} " == *" $id "* ]] || replicas+=("$id")
    done
    assignments+=("$(IFS=, && echo "{\"topic\":\"$1\",\"partition\":$partition,\"replicas\":[${replicas[*]}]}")")
  done <<<"$description"
  (IFS=, && echo "${assignments[*]}")
}

# raise_replication TOPIC FACTOR
raise_replication() {
  local assignments
  is_number "$2" || return 0
  (($2 <= BROKER_COUNT)) || fail "$1 cannot have $2 replicas on $BROKER_COUNT brokers. Lower its replication factor in config."
  while true; do
    assignments=$(plan_replicas "$1" "$2")
    [ -n "$assignments" ] || break
    (($2 > 3)) || has_grown=true
    echo "Raising the replication factor of $1 to $2."
    echo "{\"version\":1,\"partitions\":[$assignments]}" >"$PLAN"
    retry reassign-partitions --execute --additional --reassignment-json-file "$PLAN" >/dev/null
    sleep 1
  done
}

# apply_min_isr MODE VALUE ENTITY_OPTION...
apply_min_isr() {
  local description
  is_number "$2" || return 0
  description=$(retry configs --describe "${@:3}")
  # Without a stored value, the nodes' properties apply.
  [[ $description =~ \ min\.insync\.replicas=([0-9]+) ]] || return 0
  if [[ $1 == keep && $has_grown == false ]]; then
    echo "Keeping min.insync.replicas=${BASH_REMATCH[1]} for ${*:3}."
  elif ((BASH_REMATCH[1] < $2)) || [[ $1 == set && ${BASH_REMATCH[1]} != "$2" ]]; then
    echo "Changing min.insync.replicas from ${BASH_REMATCH[1]} to $2 for ${*:3}."
    retry configs --alter --add-config "min.insync.replicas=$2" "${@:3}"
  fi
}

write_credentials
topics=$(retry topics --list)
# Add the replicas first, because a partition that is gaining replicas rejects writes until it has enough in sync.
for entry in "${@:4}"; do
  IFS=: read -r topic factor mode min_isr <<<"$entry"
  grep -qxF "$topic" <<<"$topics" || continue
  raise_replication "$topic" "$factor"
  apply_min_isr "$mode" "$min_isr" --topic "$topic"
done
apply_min_isr "$2" "$3" --entity-type brokers --entity-default
