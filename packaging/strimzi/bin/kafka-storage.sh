#!/usr/bin/env bash
# Replaces Kafka's storage tool in Strimzi's image.
# Remove the Java agents and the heap size that Strimzi passes, because the tool would warn about them at every start.
unset KAFKA_HEAP_OPTS
read -r -d '' -a options <<<"${KAFKA_OPTS:-}"
KAFKA_OPTS=
for option in "${options[@]}"; do
  [[ $option == -javaagent:* ]] || KAFKA_OPTS+=" $option"
done
exec "${KLAMM_BIN:-klamm}" storage "$@"
