"""Writes to topics that four clients have filled, with the commands and the console, and checks what compaction leaves.

Arguments: a broker, the URLs of the registry and the console, and the paths of klamm, Java's console producer, sarama and franz-go.
"""

import json
import subprocess
import sys
import tempfile
import time
from decimal import Decimal
from urllib.parse import urlencode
from urllib.request import urlopen

from confluent_kafka import Producer
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import json_format, type_pb2  # type: ignore[import-untyped]

BROKER, REGISTRY_URL, CONSOLE_URL, KLAMM, JAVA, SARAMA, FRANZ_GO = sys.argv[1:]
KEYS = [f"customer-{number}" for number in range(100)]
PARTITION_COUNT = 7
COMPACTION = ["cleanup.policy=compact", "segment.ms=100", "min.cleanable.dirty.ratio=0", "delete.retention.ms=0"]


def run(arguments: list[str], lines: str = "") -> str:
    return subprocess.run(arguments, input=lines, text=True, check=True, stdout=subprocess.PIPE).stdout


def klamm(*arguments: str, lines: str = "") -> str:
    return run([KLAMM, *arguments, "--bootstrap-server", BROKER], lines)


def submit(topic: str, **fields: str) -> None:
    with urlopen(f"{CONSOLE_URL}/topics/{topic}/produce", urlencode(fields).encode()) as page:
        assert b"Message produced." in page.read()


def fill(client: str, topic: str) -> None:
    if client == "librdkafka":
        producer = Producer({"bootstrap.servers": BROKER})
        for key in KEYS:
            producer.produce(topic, "old", key)
        assert producer.flush(30) == 0
    elif client == "java":
        options = ["--bootstrap-server", BROKER, "--topic", topic, "--reader-property", "parse.key=true"]
        run([JAVA, *options], "".join(f"{key}\told\n" for key in KEYS))
    else:
        run([SARAMA if client == "sarama" else FRANZ_GO, "keyed-producer", BROKER, topic, "old", *KEYS])


def check_compacted(topic: str, expected: list[str]) -> None:
    """Appends fillers, because the cleaner skips the active segment."""
    fillers = "".join(f'{{"partition":{index},"key":"filler","value":""}}\n' for index in range(PARTITION_COUNT))
    deadline = time.monotonic() + 60
    while True:
        found = sorted(klamm("consume", topic, "-e", "--key-separator", "=", "--filter", "key != filler").split())
        if found == sorted(expected):
            return
        assert time.monotonic() < deadline, (topic, set(found) ^ set(expected))
        klamm("produce", topic, "--json", lines=fillers)
        time.sleep(0.2)


def check_keys(client: str) -> None:
    topics = [client, f"{client}-copy"]
    klamm("topic", "create", *topics, "-p", str(PARTITION_COUNT), *(f"--config={config}" for config in COMPACTION))
    fill(client, client)
    klamm("copy", *topics)
    for topic in topics:
        klamm("copy", "dead", topic, "--repartition", "--new-timestamps")
        for key in KEYS[20:24]:
            klamm("produce", topic, "--key", key, "--tombstone")
        for key in KEYS[24:28]:
            submit(topic, key=key, tombstone="on")
        for key in KEYS[28:32]:
            submit(topic, key=key, value="new")
    expected = [f"{key}=new" for key in KEYS[:20] + KEYS[28:32]] + [f"{key}=old" for key in KEYS[32:]]
    for topic in topics:
        check_compacted(topic, expected)


def write_with_schema(topic: str, extension: str, schema: str, value: str) -> list[bytes]:
    """Writes a value with the command and with the console, and returns the stored bytes."""
    with tempfile.NamedTemporaryFile("w", suffix=extension) as file:
        file.write(schema)
        file.flush()
        klamm("produce", topic, "--schema", file.name, lines=value)
    submit(topic, value=value, value_subject=f"{topic}-value")
    stored = klamm("consume", topic, "-e", "--value-format", "hex").split()
    assert len(stored) == 2
    return [bytes.fromhex(line) for line in stored]


def check_deserializers() -> None:
    registry = SchemaRegistryClient({"url": REGISTRY_URL})
    context = SerializationContext("topic", MessageField.VALUE)
    decimal = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
    fields = [{"name": "token", "type": "bytes"}, {"name": "total", "type": ["null", decimal]}]
    avro = json.dumps({"type": "record", "name": "Order", "fields": fields})
    for data in write_with_schema("avro", ".avsc", avro, '{"token": "AP8=", "total": "5.99"}'):
        assert AvroDeserializer(registry)(data, context) == {"token": b"\0\xff", "total": Decimal("5.99")}
    for data in write_with_schema("json", ".json", '{"type": "object"}', '{"total": 5}'):
        assert JSONDeserializer(None, schema_registry_client=registry)(data, context) == {"total": 5}
    # This message has the fields of one that the library ships, so the test needs no protoc.
    proto = """syntax = "proto3"; package google.protobuf; import "google/protobuf/any.proto";
        message Option { string name = 1; google.protobuf.Any value = 2; }"""
    value = '{"name": "wait", "value": {"@type": "type.googleapis.com/google.protobuf.SourceContext", "fileName": "a"}}'
    for data in write_with_schema("protobuf", ".proto", proto, value):
        assert ProtobufDeserializer(type_pb2.Option)(data, context) == json_format.Parse(value, type_pb2.Option())
    assert json.loads(klamm("consume", "protobuf", "--tail", "1")) == json.loads(value)


klamm("topic", "create", "dead", "-p", "3")
klamm("produce", "dead", "--key-separator", "=", lines="".join(f"{key}=new\n" for key in KEYS[:20]))
for name in ["java", "librdkafka", "sarama", "franz-go"]:
    check_keys(name)
check_deserializers()
