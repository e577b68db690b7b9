"""Runs group members with default settings. src/coordination/rebalances/members.rs describes the input and output."""

import os
import sys
import threading
from collections import deque
from collections.abc import Callable

from confluent_kafka import Consumer, KafkaException, TopicPartition

POLL_SECONDS = 0.1


def report(line: str) -> None:
    """Prints a line with one system call, so that the lines of different threads do not mix."""
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def run_member(consumer: Consumer, topic: str, number: str, commands: deque[str]) -> None:
    def callback(event: str) -> Callable[[Consumer, list[TopicPartition]], None]:
        def report_partitions(_: Consumer, partitions: list[TopicPartition]) -> None:
            for partition in partitions:
                report(f"{event} {number} {partition.partition}")

        return report_partitions

    consumer.subscribe([topic], on_assign=callback("assigned"), on_revoke=callback("revoked"), on_lost=callback("lost"))
    while (command := commands.popleft() if commands else None) != "leave":
        if command == "commit":
            offsets = [TopicPartition(topic, owned.partition, 0) for owned in consumer.assignment()]
            consumer.commit(offsets=offsets, asynchronous=False)
            report(f"committed {number}")
        if (message := consumer.poll(POLL_SECONDS)) is not None and message.error():
            raise KafkaException(message.error())
    consumer.close()
    report(f"closed {number}")


def main() -> None:
    topic, broker = sys.argv[1:]
    members: dict[str, deque[str]] = {}
    for line in sys.stdin:
        command, number, *timeout_ms = line.split()
        if command != "join":
            members[number].append(command)
            continue
        config = {"bootstrap.servers": broker, "group.id": topic, "group.protocol": "consumer"}
        if timeout_ms:
            config["socket.timeout.ms"] = timeout_ms[0]
        members[number] = deque()
        arguments = (Consumer(config), topic, number, members[number])
        threading.Thread(target=run_member, args=arguments, daemon=True).start()


if __name__ == "__main__":
    main()
