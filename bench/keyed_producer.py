"""Sends 1 KiB records with random keys at a steady rate, and prints the latency of their acknowledgements as JSON."""

import argparse
import json
import os
import statistics
import time

from confluent_kafka import KafkaError, Message, Producer

VALUE = os.urandom(1024)
WARM_UP_RECORDS = 200
FLUSH_SECONDS = 120


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-b", dest="bootstrap", required=True)
    parser.add_argument("topic")
    parser.add_argument("rate", type=int, help="records per second")
    parser.add_argument("seconds", type=float)
    parser.add_argument("settings", nargs="*", metavar="KEY=VALUE", help="librdkafka settings")
    arguments = parser.parse_args()
    settings = dict(setting.split("=", 1) for setting in arguments.settings)
    producer = Producer({"bootstrap.servers": arguments.bootstrap, **settings})
    latencies_ms: list[float] = []

    def record_latency(error: KafkaError | None, record: Message) -> None:
        if error is None and (seconds := record.latency()) is not None:
            latencies_ms.append(seconds * 1000)

    for _ in range(WARM_UP_RECORDS):
        producer.produce(arguments.topic, VALUE, os.urandom(4))
    producer.flush(FLUSH_SECONDS)
    start = time.monotonic()
    sent = 0
    while (elapsed := time.monotonic() - start) < arguments.seconds:
        while sent < elapsed * arguments.rate:
            producer.produce(arguments.topic, VALUE, os.urandom(4), on_delivery=record_latency)
            sent += 1
        producer.poll(0.001)
    producer.flush(FLUSH_SECONDS)
    percentiles = [round(value, 1) for value in statistics.quantiles(latencies_ms, n=100)]
    print(json.dumps({"sent": sent, "errs": sent - len(latencies_ms), "p50_ms": percentiles[49], "p99_ms": percentiles[98]}))


if __name__ == "__main__":
    main()
