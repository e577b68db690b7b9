"""Tests the example with the fixture `klamm_broker`, and with a PostgreSQL server in a temporary directory."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Message
from klamm import Broker
from upsert import consume_batches, open_database, upsert


@pytest.fixture
def database_url() -> Iterator[str]:
    """The connection string of a new server, which listens only on a Unix socket."""
    # Debian keeps the server's programs off the PATH, and PostgreSQL does not run as root.
    path = os.pathsep.join([os.environ["PATH"], *map(str, Path("/usr/lib/postgresql").glob("*/bin"))])
    user = "postgres" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory() as directory:
        if user:
            shutil.chown(directory, user)

        def pg_ctl(*arguments: str) -> None:
            subprocess.run(["pg_ctl", *arguments], env={"PATH": path, "PGDATA": directory}, cwd=directory, user=user, check=True)

        pg_ctl("initdb", "--options", "--username postgres --auth trust --encoding UTF8 --no-locale --no-sync")
        pg_ctl("start", "--options", f"-h '' -k {directory}")
        yield f"host={directory} user=postgres"
        pg_ctl("stop", "--mode", "immediate")


def order(number: int, cents: int) -> str:
    return json.dumps({"id": number, "customer": 7, "cents": cents})


def test_the_table_has_the_latest_versions_after_a_failure(klamm_broker: Broker, database_url: str) -> None:
    klamm_broker.create_topic("orders", partitions=3)
    lines = "".join(f"{number}\t{order(number, cents)}\n" for cents in [1, 2, 3] for number in range(400))
    klamm_broker.run_tool("console-producer", "--topic", "orders", "--reader-property", "parse.key=true", input=lines)
    program = [sys.executable, str(Path(__file__).with_name("upsert.py")), "--database", database_url]
    program += ["--bootstrap-servers", klamm_broker.bootstrap_servers]
    with open_database(database_url) as database:

        def fail(batch: list[Message]) -> None:
            upsert(database, batch)
            raise ConnectionError("the worker fails before it commits the offsets")

        with pytest.raises(ConnectionError):
            consume_batches(klamm_broker.bootstrap_servers, "orders", "warehouse", fail, idle_seconds=30)
        output = subprocess.check_output(program, text=True, timeout=120)
        assert sum(int(line.split()[1]) for line in output.splitlines()) == 1200
        assert database.execute("SELECT cents, count(*) FROM orders GROUP BY cents").fetchall() == [(3, 400)]
    assert subprocess.check_output(program, text=True, timeout=120) == ""
    [group] = json.loads(klamm_broker.run_tool("groups", "--list", "--json"))["groups"]
    assert group["type"].lower() == "consumer"


def test_only_a_later_record_replaces_a_row(database_url: str) -> None:
    with open_database(database_url) as database:
        for leader_epoch, offset, cents, expected in [(1, 9, 10, 10), (1, 8, 20, 10), (2, 5, 30, 30), (1, 9, 10, 30)]:
            value = order(1, cents).encode()
            upsert(database, [Message(topic="orders", partition=0, offset=offset, value=value, leader_epoch=leader_epoch)])
            assert database.execute("SELECT cents FROM orders").fetchall() == [(expected,)]
