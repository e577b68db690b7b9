"""Copies a keyed Avro topic with 3 partitions into one with 12, kills the copy three times, and checks the result.

Arguments: a broker, the URLs of the registry and the console, the path of klamm, and the path of Apache Kafka's console producer.
"""

import json
import signal
import subprocess
import sys
import time

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

BROKER, REGISTRY_URL, _CONSOLE_URL, KLAMM, JAVA_PRODUCER = sys.argv[1:]
TIMEOUT_SECONDS = 30
RECORD_COUNT = 30_000
KEYS = [f"customer-{number}" for number in range(300)]
FIELDS = [{"name": "number", "type": "int"}, {"name": "note", "type": "string"}]
SCHEMA = json.dumps({"type": "record", "name": "Order", "fields": FIELDS})
COPY = ["copy", "dead", "orders", "--repartition", "--partitioner", "murmur2", "--group", "replay"]

registry = SchemaRegistryClient({"url": REGISTRY_URL})
consumer = Consumer({"bootstrap.servers": BROKER, "group.id": "replay", "enable.auto.commit": False})


def klamm(*arguments):
    return [KLAMM, *arguments, "--bootstrap-server", BROKER]


def order(number):
    return {"number": number, "note": "x" * 100}


def fill_source():
    """Writes with librdkafka's partitioner, which differs from Java's."""
    serializer = AvroSerializer(registry, SCHEMA)
    producer = Producer({"bootstrap.servers": BROKER, "enable.idempotence": True})
    context = SerializationContext("dead", MessageField.VALUE)
    for number in range(RECORD_COUNT):
        producer.produce("dead", serializer(order(number), context), KEYS[number % len(KEYS)])
    assert producer.flush(TIMEOUT_SECONDS) == 0


def committed_count():
    partitions = consumer.committed([TopicPartition("dead", index) for index in range(3)], TIMEOUT_SECONDS)
    return sum(max(partition.offset, 0) for partition in partitions)


def kill_after_commit():
    """Kills a copy that has made progress. Its quota keeps it from finishing."""
    before = committed_count()
    with subprocess.Popen(klamm(*COPY, "-X", "client.id=slow", "-X", "buffer.memory=65536")) as copy:
        try:
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while committed_count() == before:
                assert time.monotonic() < deadline, "the copy commits nothing"
                time.sleep(0.05)
            # Records that are sent after the commit are repeated by the next run.
            time.sleep(0.5)
        finally:
            copy.kill()
    assert copy.returncode == -signal.SIGKILL and committed_count() < RECORD_COUNT


def read(topic):
    """Reads each partition at least to its current end."""
    partitions = [TopicPartition(topic, index, 0) for index in range(12)]
    ends = [consumer.get_watermark_offsets(partition, TIMEOUT_SECONDS)[1] for partition in partitions]
    positions = [0] * len(partitions)
    consumer.assign(partitions)
    while any(position < end for position, end in zip(positions, ends, strict=True)):
        record = consumer.poll(TIMEOUT_SECONDS)
        assert record is not None and record.error() is None, (topic, positions, ends)
        assert record.offset() == positions[record.partition()], (record.partition(), record.offset(), positions, ends)
        positions[record.partition()] += 1
        yield record


def check_destination():
    lines = "".join(f"{key}\tvalue\n" for key in KEYS)
    options = ["--bootstrap-server", BROKER, "--topic", "java", "--reader-property", "parse.key=true"]
    subprocess.run([JAVA_PRODUCER, *options], input=lines, text=True, check=True)
    java_partitions = {record.key(): record.partition() for record in read("java")}
    deserializer = AvroDeserializer(registry)
    newest: dict[bytes, int] = {}
    seen = set()
    for record in read("orders"):
        value = deserializer(record.value(), SerializationContext("orders", MessageField.VALUE))
        number = value["number"]
        assert value == order(number) and record.key().decode() == KEYS[number % len(KEYS)], value
        assert record.partition() == java_partitions[record.key()], record.key()
        if number not in seen:
            assert number > newest.get(record.key(), -1), f"record {number} is out of order"
            newest[record.key()] = number
            seen.add(number)
    assert len(seen) == RECORD_COUNT, f"{RECORD_COUNT - len(seen)} records are missing"


subprocess.run(klamm("topic", "create", "dead", "--partitions", "3"), check=True)
subprocess.run(klamm("topic", "create", "orders", "java", "--partitions", "12"), check=True)
subprocess.run(klamm("configs", "--alter", "--client", "slow", "--add-config", "producer_byte_rate=50000"), check=True)
fill_source()
for _ in range(3):
    kill_after_commit()
subprocess.run(klamm(*COPY), check=True)
check_destination()
consumer.close()
