"""Runs the commands of the README in a copy of this directory, and compares their output."""

import shutil
import subprocess
from pathlib import Path

from klamm import Broker

EXAMPLE = Path(__file__).parent


def test_the_readme_works_as_written(klamm_broker: Broker, tmp_path: Path) -> None:
    shutil.copytree(EXAMPLE, tmp_path, dirs_exist_ok=True, ignore=shutil.ignore_patterns("target"))
    klamm_broker.create_topic("orders")

    def run(command: str) -> str:
        command = command.replace("localhost:9092", klamm_broker.bootstrap_servers)
        result = subprocess.run(command, shell=True, cwd=tmp_path, capture_output=True, text=True, timeout=600, check=False)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    session = (EXAMPLE / "README.md").read_text().split("```")[1]
    download, build, produce, consume = (step.split("\n", 1) for step in session.split("$ ")[1:])
    run(download[0])
    run(build[0])
    for command, output in [produce, consume]:
        assert run(command) == output
    assert run(consume[0]) == ""
