"""Tests the examples with the fixture `klamm_broker`, which the package `klamm` provides."""

import pytest
from batch_consumer import consume_batches
from confluent_kafka import Message
from dead_letter import consume_with_dead_letters, parse_order
from idempotent_sink import apply_once, consume_queue, open_database
from klamm import Broker
from producer import send_orders

IDLE_SECONDS = 2


def read(broker: Broker, topic: str, group: str) -> list[Message]:
    records: list[Message] = []
    consume_batches(broker.bootstrap_servers, topic, group, records.extend, IDLE_SECONDS)
    return records


def test_a_failed_batch_is_delivered_again(klamm_broker: Broker) -> None:
    klamm_broker.create_topic("orders", partitions=3)
    orders = [{"customer": number % 10, "cents": number} for number in range(1200)]
    send_orders(klamm_broker.bootstrap_servers, "orders", orders)

    def fail(_: list[Message]) -> None:
        raise ConnectionError("the database is down")

    with pytest.raises(ConnectionError):
        consume_batches(klamm_broker.bootstrap_servers, "orders", "reporting", fail, IDLE_SECONDS)
    assert sorted(map(parse_order, read(klamm_broker, "orders", "reporting"))) == list(range(1200))
    assert read(klamm_broker, "orders", "reporting") == []


def test_an_invalid_order_goes_to_the_dead_letter_topic(klamm_broker: Broker) -> None:
    klamm_broker.run_tool("console-producer", "--topic", "orders", input='{"cents": 1}\nnot JSON\n{"cents": 2}\n')
    amounts: list[int] = []

    def handle(record: Message) -> None:
        amounts.append(parse_order(record))

    consume_with_dead_letters(klamm_broker.bootstrap_servers, "orders", "billing", handle, IDLE_SECONDS)
    assert amounts == [1, 2]
    [dead_letter] = read(klamm_broker, "orders.dead-letters", "inspection")
    assert dead_letter.value() == b"not JSON"
    assert ("source", b"orders-0@1") in (dead_letter.headers() or [])


def test_a_redelivered_order_is_counted_once(klamm_broker: Broker) -> None:
    klamm_broker.create_topic("orders", partitions=3)
    from_earliest = "share.auto.offset.reset=earliest"
    klamm_broker.run_tool("configs", "--alter", "--group", "totals", "--add-config", from_earliest)
    send_orders(klamm_broker.bootstrap_servers, "orders", [{"customer": n % 2, "cents": 1} for n in range(100)])
    database = open_database(":memory:")
    deliveries: list[Message] = []

    def process(record: Message) -> None:
        apply_once(database, record)
        deliveries.append(record)
        if len(deliveries) == 10:
            raise ConnectionError("the worker fails before it acknowledges the record")

    with pytest.raises(ConnectionError):
        consume_queue(klamm_broker.bootstrap_servers, "orders", "totals", process, idle_seconds=30)
    consume_queue(klamm_broker.bootstrap_servers, "orders", "totals", process, idle_seconds=5)
    assert len(deliveries) > 100
    assert database.execute("SELECT * FROM totals").fetchall() == [(0, 50), (1, 50)]


def test_a_new_order_at_the_offset_of_a_lost_one_is_counted() -> None:
    database = open_database(":memory:")
    order = b'{"customer": 7, "cents": 1}'
    for leader_epoch in [1, 2, 2]:
        apply_once(database, Message(topic="orders", partition=0, offset=5, value=order, leader_epoch=leader_epoch))
    assert database.execute("SELECT * FROM totals").fetchall() == [(7, 2)]
