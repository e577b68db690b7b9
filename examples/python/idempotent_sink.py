"""Adds orders to per-customer totals exactly once, although a share group delivers each order at least once.

One database transaction stores a record's identity together with its effect, and the record is acknowledged afterwards.
"""

import argparse
import json
import sqlite3
import time
from collections.abc import Callable

from confluent_kafka import KafkaException, Message, ShareConsumer

POLL_SECONDS = 0.2
SCHEMA = """
CREATE TABLE IF NOT EXISTS processed (record TEXT PRIMARY KEY);
CREATE TABLE IF NOT EXISTS totals (customer INTEGER PRIMARY KEY, cents INTEGER NOT NULL);
"""
ADD_TO_TOTAL = "INSERT INTO totals VALUES (:customer, :cents) ON CONFLICT (customer) DO UPDATE SET cents = cents + :cents"


def open_database(path: str) -> sqlite3.Connection:
    database = sqlite3.connect(path)
    database.executescript(SCHEMA)
    return database


def apply_once(database: sqlite3.Connection, record: Message) -> None:
    # After a power loss or an unclean election, new records reuse the offsets of lost ones in a later leader epoch.
    identity = f"{record.topic()}-{record.partition()}@{record.offset()}/{record.leader_epoch()}"
    with database:  # one transaction
        is_new = database.execute("INSERT OR IGNORE INTO processed VALUES (?)", [identity]).rowcount == 1
        if is_new:
            database.execute(ADD_TO_TOTAL, json.loads(record.value() or b""))


def consume_queue(
    bootstrap_servers: str, topic: str, group: str, process: Callable[[Message], None], idle_seconds: float
) -> None:
    """Calls `process` for each record and then accepts it. Returns when no record has arrived for `idle_seconds`."""
    consumer = ShareConsumer(
        {"bootstrap.servers": bootstrap_servers, "group.id": group, "share.acknowledgement.mode": "explicit"}
    )
    try:
        consumer.subscribe([topic])
        active_at = time.monotonic()
        while time.monotonic() - active_at < idle_seconds:
            # Each poll sends the previous acknowledgements. A lost acknowledgement only causes a redelivery.
            for record in consumer.poll(POLL_SECONDS):
                if error := record.error():
                    raise KafkaException(error)
                process(record)
                consumer.acknowledge(record)
                active_at = time.monotonic()
    finally:
        consumer.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bootstrap-servers", default="localhost:9092")
    parser.add_argument("--topic", default="orders")
    parser.add_argument("--group", default="totals")
    parser.add_argument("--database", default="totals.db")
    parser.add_argument("--idle-seconds", type=float, default=30, help="exit after this time without records")
    options = parser.parse_args()
    database = open_database(options.database)

    def process(record: Message) -> None:
        apply_once(database, record)

    consume_queue(options.bootstrap_servers, options.topic, options.group, process, options.idle_seconds)
    for customer, cents in database.execute("SELECT * FROM totals"):
        print(f"customer {customer}: {cents} cents")


if __name__ == "__main__":
    main()
