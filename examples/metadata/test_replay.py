"""Tests the example on the metadata log of a running node."""

import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest
from klamm import Broker, find_binary
from replay import read_batches

LOG = "__cluster_metadata-0"
RETENTION = "/image/configs/TOPIC:orders/retention.ms"


def replay(log: Path, offset: int, *command: str) -> subprocess.CompletedProcess[str]:
    program = [sys.executable, str(Path(__file__).with_name("replay.py")), str(log), str(offset), *command]
    return subprocess.run(program, env={"KLAMM_BIN": str(find_binary())}, capture_output=True, text=True, check=False)


def find_deletion(log: Path) -> int:
    files = ",".join(map(str, log.glob("*.log")))
    dump = subprocess.check_output([find_binary(), "dump-log", "--cluster-metadata-decoder", "--files", files], text=True)
    [offset] = re.findall(r"^\| offset: (\d+) .*REMOVE_TOPIC_RECORD", dump, re.MULTILINE)
    return int(offset)


def test_a_deleted_topic_is_visible_before_its_deletion(klamm_broker: Broker) -> None:
    klamm_broker.create_topic("orders", config={"retention.ms": 86400000})
    klamm_broker.run_tool("topics", "--delete", "--topic", "orders")
    log = klamm_broker.data_dir / LOG
    deletion = find_deletion(log)
    assert replay(log, deletion - 1, "cat", RETENTION).stdout == "86400000\n"
    assert replay(log, deletion, "ls", "/image/topics/byName").stdout == ""
    assert replay(log, deletion, "cat", "/image/provenance").stdout.startswith(f"offset {deletion},")
    beyond = replay(log, 1_000_000, "ls")
    assert beyond.returncode == 1 and "The log ends before" in beyond.stderr


@pytest.mark.klamm({"metadata.log.max.record.bytes.between.snapshots": 1})
def test_deleted_offsets_need_a_snapshot(klamm_broker: Broker, tmp_path: Path) -> None:
    log = klamm_broker.data_dir / LOG

    def await_snapshot() -> int:
        """Waits for two more snapshots, because the first may have started before the latest change."""
        count = len(list(log.glob("*.checkpoint")))
        deadline = time.monotonic() + 60
        while len(snapshots := sorted(log.glob("[0-9]*.checkpoint"))) < count + 2:
            assert time.monotonic() < deadline
            time.sleep(0.1)
        return int(snapshots[-1].name[:20])

    klamm_broker.create_topic("orders", config={"retention.ms": 86400000})
    start = await_snapshot()
    klamm_broker.run_tool("topics", "--delete", "--topic", "orders")
    await_snapshot()
    klamm_broker.stop()
    deletion = find_deletion(log)
    # Keep only what retention would leave: the snapshots and the batches from `start` on.
    for snapshot in log.glob("[0-9]*.checkpoint"):
        if int(snapshot.name[:20]) >= start:
            shutil.copy(snapshot, tmp_path)
    kept = b"".join(batch for first, _, batch in read_batches(log) if first >= start)
    (tmp_path / f"{start:020}.log").write_bytes(kept)
    assert replay(tmp_path, deletion - 1, "cat", RETENTION).stdout == "86400000\n"
    deleted = replay(tmp_path, start - 2, "ls")
    assert deleted.returncode == 1 and "were deleted" in deleted.stderr
