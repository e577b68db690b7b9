"""Reads and writes a topic on either side of a mirror. Arguments: BOOTSTRAP TOPIC ACTION ARGUMENT."""

import sys

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)

TIMEOUT = 60


def create_consumer(bootstrap, settings):
    common = {"bootstrap.servers": bootstrap, "enable.auto.commit": False, "check.crcs": True, "fetch.wait.max.ms": 50}
    return Consumer(common | settings)


def list_partitions(client, topic):
    return set(client.list_topics(topic, TIMEOUT).topics[topic].partitions)


def poll(consumer):
    """Returns the next record or the end of a partition."""
    message = consumer.poll(TIMEOUT)
    if message is None:
        sys.exit(f"no record within {TIMEOUT} s")
    if message.error() and message.error().code() != KafkaError._PARTITION_EOF:
        raise KafkaException(message.error())
    return message


def read(bootstrap, topic, isolation):
    """Prints every record at an isolation level."""
    settings = {"group.id": "unused", "isolation.level": isolation, "enable.partition.eof": True}
    consumer = create_consumer(bootstrap, settings)
    remaining = list_partitions(consumer, topic)
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in remaining])
    while remaining:
        message = poll(consumer)
        if message.error():
            remaining.discard(message.partition())
        else:
            print(message.partition(), message.offset(), *message.timestamp(), message.value().decode())
    consumer.close()


def consume(bootstrap, topic, count):
    """Prints the next values of a group, and commits its position."""
    consumer = create_consumer(bootstrap, {"group.id": "librdkafka", "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    for _ in range(int(count)):
        print(poll(consumer).value().decode())
    consumer.commit(asynchronous=False)
    consumer.close()


def write(bootstrap, topic, outcome):
    """Writes a record to each partition in one transaction, and waits for the markers."""
    settings = {"bootstrap.servers": bootstrap, "transactional.id": "librdkafka"}
    producer = Producer(settings)
    producer.init_transactions(TIMEOUT)
    producer.begin_transaction()
    for partition in list_partitions(producer, topic):
        producer.produce(topic, outcome, partition=partition)
    producer.flush(TIMEOUT)
    {"commit": producer.commit_transaction, "abort": producer.abort_transaction}[outcome](TIMEOUT)
    # The coordinator initializes a successor only after it has written the markers.
    Producer(settings).init_transactions(TIMEOUT)


if __name__ == "__main__":
    servers, topic_name, action, argument = sys.argv[1:]
    {"read": read, "consume": consume, "write": write}[action](servers, topic_name, argument)
