"""Keeps the latest version of each order in a PostgreSQL table, with one transaction per batch.

The offsets are committed after the transaction, so a crash repeats a batch. A repeated record changes nothing.
"""

import argparse
import json
import sys
import time
from collections.abc import Callable

import psycopg
from confluent_kafka import Consumer, KafkaException, Message

BATCH_RECORDS_MAX = 500
BATCH_WAIT_SECONDS = 0.2
SCHEMA = """
CREATE TABLE IF NOT EXISTS orders (
    id bigint PRIMARY KEY,
    customer bigint NOT NULL,
    cents bigint NOT NULL,
    leader_epoch integer NOT NULL,
    record_offset bigint NOT NULL
)
"""
# The condition stops a member that has lost its partition from overwriting the newer rows of its successor.
# The epoch comes first, because new records reuse the offsets of lost ones after a power loss or an unclean election.
UPSERT = """
INSERT INTO orders VALUES (%s, %s, %s, %s, %s)
ON CONFLICT (id) DO UPDATE
SET customer = excluded.customer, cents = excluded.cents,
    leader_epoch = excluded.leader_epoch, record_offset = excluded.record_offset
WHERE (orders.leader_epoch, orders.record_offset) < (excluded.leader_epoch, excluded.record_offset)
"""


def open_database(url: str) -> psycopg.Connection:
    database = psycopg.connect(url, autocommit=True)
    database.execute(SCHEMA)
    return database


def upsert(database: psycopg.Connection, batch: list[Message]) -> None:
    rows = []
    for record in batch:
        order = json.loads(record.value() or b"")
        rows.append((order["id"], order["customer"], order["cents"], record.leader_epoch() or 0, record.offset()))
    with database.transaction(), database.cursor() as cursor:
        # Locking the rows in the order of their IDs prevents a deadlock with another member.
        cursor.executemany(UPSERT, sorted(rows))


def consume_batches(
    bootstrap_servers: str, topic: str, group: str, process: Callable[[list[Message]], None], idle_seconds: float
) -> None:
    """Calls `process` for each batch. Returns when the assigned partitions have had no records for `idle_seconds`."""
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap_servers,
            "group.id": group,
            "group.protocol": "consumer",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "isolation.level": "read_committed",
        }
    )
    try:
        consumer.subscribe([topic])
        active_at = time.monotonic()
        while time.monotonic() - active_at < idle_seconds:
            batch = consumer.consume(BATCH_RECORDS_MAX, BATCH_WAIT_SECONDS)
            for record in batch:
                if error := record.error():
                    raise KafkaException(error)
            if batch:
                process(batch)
                commit(consumer)
            if batch or not consumer.assignment():
                active_at = time.monotonic()
    finally:
        consumer.close()


def commit(consumer: Consumer) -> None:
    try:
        consumer.commit(asynchronous=False)
    except KafkaException as error:
        # A rebalance can reject the commit. The partition's next owner then repeats the batch.
        print(f"cannot commit the offsets: {error}", file=sys.stderr)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bootstrap-servers", default="localhost:9092")
    parser.add_argument("--topic", default="orders")
    parser.add_argument("--group", default="warehouse")
    parser.add_argument("--database", default="dbname=shop", help="a libpq connection string; keep the password in ~/.pgpass")
    parser.add_argument("--idle-seconds", type=float, default=3, help="exit after this time without records")
    options = parser.parse_args()
    with open_database(options.database) as database:

        def process(batch: list[Message]) -> None:
            upsert(database, batch)
            print(f"upserted {len(batch)} records")

        consume_batches(options.bootstrap_servers, options.topic, options.group, process, options.idle_seconds)


if __name__ == "__main__":
    main()
