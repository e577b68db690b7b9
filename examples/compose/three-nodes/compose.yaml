# Three nodes that tolerate the loss of one. Programs on this machine connect to localhost:9092, localhost:9093 and
# localhost:9094, and other services of this file to kafka-1:19092, kafka-2:19092 and kafka-3:19092.
x-node: &node
  image: localhost/klamm:0.6.0
  read_only: true
  # The last node to stop has no controller for its controlled shutdown, and is killed after this time.
  stop_grace_period: 10s
  healthcheck:
    test: [CMD, kafka-topics.sh, --bootstrap-server, "localhost:19092", --list]
    interval: 2s
    timeout: 5s
    retries: 30

x-environment: &environment
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka-1:19093,2@kafka-2:19093,3@kafka-3:19093
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
  KAFKA_LISTENERS: HOST://:9092,INTERNAL://:19092,CONTROLLER://:19093
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT
  KAFKA_DEFAULT_REPLICATION_FACTOR: 3
  KAFKA_MIN_INSYNC_REPLICAS: 2
  KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0

services:
  kafka-1:
    <<: *node
    ports:
      - 127.0.0.1:9092:9092
    environment:
      <<: *environment
      KAFKA_NODE_ID: 1
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9092,INTERNAL://kafka-1:19092
    volumes:
      - data-1:/var/lib/kafka/data

  kafka-2:
    <<: *node
    ports:
      - 127.0.0.1:9093:9092
    environment:
      <<: *environment
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9093,INTERNAL://kafka-2:19092
    volumes:
      - data-2:/var/lib/kafka/data

  kafka-3:
    <<: *node
    ports:
      - 127.0.0.1:9094:9092
    environment:
      <<: *environment
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9094,INTERNAL://kafka-3:19092
    volumes:
      - data-3:/var/lib/kafka/data

volumes:
  data-1:
  data-2:
  data-3:
