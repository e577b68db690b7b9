"""Runs the metadata shell on the cluster metadata as it was at an offset of the metadata log.

The program copies a snapshot and the batches after it to a temporary directory, so the node can keep running.
"""

import argparse
import os
import shutil
import struct
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

# A record batch starts with its base offset and the length of the rest. The delta of its last offset is at byte 23.
BATCH_HEADER = struct.Struct(">qi11xi")
LENGTH_END = 12


def read_batches(log: Path) -> Iterator[tuple[int, int, bytes]]:
    """Yields the first offset, the last offset and the bytes of each complete batch."""
    for segment in sorted(log.glob("*.log")):
        with segment.open("rb") as file:
            while len(header := file.read(BATCH_HEADER.size)) == BATCH_HEADER.size:
                first, length, last_delta = BATCH_HEADER.unpack(header)
                batch = header + file.read(max(0, LENGTH_END + length - len(header)))
                if len(batch) != LENGTH_END + length:
                    break
                yield first, first + last_delta, batch


def copy_until(log: Path, offset: int, copy: Path) -> None:
    """Copies the newest snapshot that has no record after `offset`, and the batches from there up to `offset`."""
    # A snapshot is named after the first offset that it lacks.
    snapshots = {int(path.name[:20]): path for path in log.glob("[0-9]*.checkpoint")}
    next_offset = max((end for end in snapshots if end <= offset + 1), default=0)
    if next_offset in snapshots:
        shutil.copy(snapshots[next_offset], copy)
    with (copy / f"{next_offset:020}.log").open("wb") as segment:
        for first, last, batch in read_batches(log):
            if last < next_offset:
                continue
            if first > next_offset and next_offset <= offset:
                sys.exit(f"The offsets {next_offset} to {first - 1} were deleted. Use a later offset, another node or a backup.")
            if last > offset:
                return
            segment.write(batch)
            next_offset = last + 1
    if next_offset <= offset:
        sys.exit(f"The log ends before offset {next_offset}. Use an earlier offset or another node.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("log", type=Path, help="a node's directory __cluster_metadata-0")
    parser.add_argument("offset", type=int, help="the last offset to replay")
    parser.add_argument("command", nargs=argparse.REMAINDER, help="a command of the shell (default: prompt for commands)")
    options = parser.parse_args()
    if not any(options.log.glob("*.log")):
        parser.error(f"{options.log} has no readable segments; pass the directory __cluster_metadata-0")
    if options.offset < 0:
        parser.error("the offset must not be negative")
    with tempfile.TemporaryDirectory() as copy:
        copy_until(options.log, options.offset, Path(copy))
        shell = [os.environ.get("KLAMM_BIN", "klamm"), "metadata-shell", "--directory", copy, "--", *options.command]
        sys.exit(subprocess.run(shell, check=False).returncode)


if __name__ == "__main__":
    main()
