"""Writes and reads validated topics with confluent-kafka's Avro, Protobuf and JSON Schema serializers.

Arguments: a broker, the registry URL for serializers, and the registry URL for deserializers.
"""

import json
import sys
from decimal import Decimal

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from confluent_kafka.schema_registry import (
    Schema,
    SchemaReference,
    SchemaRegistryClient,
    header_schema_id_serializer,
    topic_record_subject_name_strategy,
)
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import (
    ProtobufDeserializer,
    ProtobufSerializer,
)
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import (  # type: ignore[import-untyped]
    descriptor_pb2,
    descriptor_pool,
    message_factory,
    text_format,
    timestamp_pb2,
)

BROKER, WRITER_URL, READER_URL = sys.argv[1:]
TIMEOUT_SECONDS = 30
# The first serializer registers the schema, and the others find it in different ways.
SERIALIZER_CONFIGS: list[dict] = [
    {},
    {"schema.id.serializer": header_schema_id_serializer},
    {"auto.register.schemas": False},
    {"auto.register.schemas": False, "use.latest.version": True},
    {"normalize.schemas": True},
]
STRATEGIES: dict[str, dict] = {
    "TopicNameStrategy": {},
    "TopicRecordNameStrategy": {"subject.name.strategy": topic_record_subject_name_strategy},
}
# These are descriptors, so that the test needs no protoc. `Order.Line` follows a map, whose entry type takes a message index.
PROTOBUF_FILES = [
    """name: "address.proto" package: "geo" syntax: "proto3"
    message_type { name: "Address" field { name: "city" number: 1 label: LABEL_OPTIONAL type: TYPE_STRING } }""",
    """name: "order.proto" package: "shop" syntax: "proto3"
    dependency: ["address.proto", "google/protobuf/timestamp.proto"]
    message_type {
      name: "Order"
      field { name: "home" number: 1 label: LABEL_OPTIONAL type: TYPE_MESSAGE type_name: ".geo.Address" }
      field { name: "sent" number: 2 label: LABEL_OPTIONAL type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" }
      field { name: "fees" number: 3 label: LABEL_REPEATED type: TYPE_MESSAGE type_name: ".shop.Order.FeesEntry" }
      nested_type {
        name: "FeesEntry" options { map_entry: true }
        field { name: "key" number: 1 label: LABEL_OPTIONAL type: TYPE_STRING }
        field { name: "value" number: 2 label: LABEL_OPTIONAL type: TYPE_INT32 }
      }
      nested_type { name: "Line" field { name: "sku" number: 1 label: LABEL_OPTIONAL type: TYPE_STRING } }
    }""",
]

admin = AdminClient({"bootstrap.servers": BROKER})
producer = Producer({"bootstrap.servers": BROKER, "compression.type": "lz4"})
consumer = Consumer(
    {"bootstrap.servers": BROKER, "group.id": "python", "enable.auto.commit": False, "fetch.wait.max.ms": 10}
)
writer = SchemaRegistryClient({"url": WRITER_URL})
reader = SchemaRegistryClient({"url": READER_URL})


def check_avro():
    address = {"type": "record", "name": "geo.Address", "fields": [{"name": "city", "type": "string"}]}
    total = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
    fields = [{"name": "home", "type": ["null", "geo.Address"]}, {"name": "total", "type": total}]
    order = {"type": "record", "name": "Order", "namespace": "shop", "fields": fields}
    schema = with_reference("AVRO", order, "geo.Address", address)
    value = {"home": {"city": "Zürich"}, "total": Decimal("-19.90")}
    check("avro", value, lambda conf: AvroSerializer(writer, schema, conf=conf), AvroDeserializer(reader))


def check_json():
    address = {"type": "object", "properties": {"city": {"type": "string"}}, "required": ["city"]}
    order = {"title": "Order", "type": "object", "properties": {"home": {"$ref": "address.json"}}}
    schema = with_reference("JSON", order, "address.json", address)
    deserializer = JSONDeserializer(None, schema_registry_client=reader)
    check("json", {"home": {"city": "Zürich"}}, lambda conf: JSONSerializer(schema, writer, conf=conf), deserializer)


def check_protobuf(name, configs, **fields):
    pool = descriptor_pool.Default()
    for text in PROTOBUF_FILES:
        pool.Add(text_format.Parse(text, descriptor_pb2.FileDescriptorProto()))
    message = message_factory.GetMessageClass(pool.FindMessageTypeByName(name))
    deserializer = ProtobufDeserializer(message, schema_registry_client=reader)
    check(name, message(**fields), lambda conf: ProtobufSerializer(message, writer, conf), deserializer, configs)


def with_reference(schema_type, schema, name, referenced):
    writer.register_schema(name, Schema(json.dumps(referenced), schema_type))
    return Schema(json.dumps(schema, indent=2), schema_type, [SchemaReference(name, name, 1)])


def check(name, value, create_serializer, deserializer, configs=SERIALIZER_CONFIGS):
    for strategy, strategy_config in STRATEGIES.items():
        topic = f"python-{name}-{strategy}"
        create_topic(topic, strategy)
        for config in configs:
            writer.clear_caches()
            context = SerializationContext(topic, MessageField.VALUE, [])
            data = create_serializer(config | strategy_config)(value, context)
            error = produce(topic, data, context.headers)
            assert error is None, (topic, config, error)
        for invalid in [b"no schema ID", b"\0\x7f\0\0\0" + data[5:], data[:-1]]:
            error = produce(topic, invalid, [])
            assert error is not None and error.code() == KafkaError.INVALID_RECORD, (topic, invalid, error)
        consumer.assign([TopicPartition(topic, 0, 0)])
        for config in configs:
            reader.clear_caches()
            record = consumer.poll(TIMEOUT_SECONDS)
            assert record is not None and record.error() is None, (topic, config)
            read = deserializer(record.value(), SerializationContext(topic, MessageField.VALUE, record.headers()))
            assert read == value, (topic, config, read)


def create_topic(topic, strategy):
    config = {
        "confluent.value.schema.validation": "true",
        "confluent.value.subject.name.strategy": f"io.confluent.kafka.serializers.subject.{strategy}",
        "klamm.schema.payload.validation": "true",
    }
    admin.create_topics([NewTopic(topic, 1, 2, config=config)])[topic].result(TIMEOUT_SECONDS)


def produce(topic, data, headers):
    """Returns the delivery error, or None."""
    errors = []
    producer.produce(topic, data, headers=headers, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(TIMEOUT_SECONDS) == 0, topic
    return errors[0]


check_avro()
check_json()
sent = timestamp_pb2.Timestamp(seconds=1)
check_protobuf("shop.Order", SERIALIZER_CONFIGS, home={"city": "Zürich"}, sent=sent, fees={"toll": 4})
# The client cannot find a nested message with `use.latest.version`, and normalization changes its index.
check_protobuf("shop.Order.Line", SERIALIZER_CONFIGS[:3], sku="A-7")
consumer.close()
