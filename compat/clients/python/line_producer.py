"""Sends one record for each input line, and prints its result. Arguments: BOOTSTRAP [SETTING=VALUE]...

`src/replication/experiments/hiccups/producers.rs` describes the lines.
"""

import sys
import threading

from confluent_kafka import KafkaError, Message, Producer


def print_result(error: KafkaError | None, message: Message) -> None:
    result = "acknowledged" if error is None else f"failed {error.name()}"
    print(message.key().decode(), result, flush=True)


def poll_results(producer: Producer) -> None:
    while True:
        producer.poll(1.0)


def main() -> None:
    settings = dict(argument.split("=", 1) for argument in sys.argv[2:])
    producer = Producer({"bootstrap.servers": sys.argv[1]} | settings)
    threading.Thread(target=poll_results, args=(producer,), daemon=True).start()
    for line in sys.stdin:
        topic, partition, key, size = line.split()
        value = b"x" * int(size)
        producer.produce(topic, value, key, partition=int(partition), on_delivery=print_result)


if __name__ == "__main__":
    main()
