#!/usr/bin/env bash
# Performs the steps with which Strimzi's image starts a node.
set -eu
config=/opt/kafka/custom-config
cp $config/server.config /tmp/strimzi.properties
cp $config/agent.config /tmp/kafka-agent.properties
export LOG_DIR=/opt/kafka
export KAFKA_OPTS=-javaagent:/opt/prometheus-jmx-exporter/jmx_prometheus_javaagent-1.6.0.jar=9404:$config/metrics-config.json
/opt/kafka/bin/kafka-storage.sh format -t=NRKYJUxCS0SPNH2sUVRQLg -r=4.3-IV0 -c=/tmp/strimzi.properties -g
rm -f /var/lib/kafka/data/kafka-log*/__cluster_metadata-0/quorum-state
KAFKA_OPTS="$KAFKA_OPTS -javaagent:/opt/kafka/libs/kafka-agent-1.3.0.jar=/tmp/kafka-agent.properties"
exec /opt/kafka/bin/kafka-server-start.sh /tmp/strimzi.properties
