"""Installs the wheel in a clean root, and runs the examples' tests and those of the fixtures there."""

import re
import time

from harness import (
    INSTALLATION_SECONDS_MAX,
    ROOT,
    VERSION,
    Container,
    documented_commands,
)

PAGE = "docs/operating/testing.md"


def test_the_documented_installation_runs_the_tests(clean_root: Container) -> None:
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / PAGE).read_text(), re.DOTALL)
    clean_root.shell(f"cat >test_orders.py <<'END'\n{''.join(blocks)}END", user="tester")
    start = time.monotonic()
    output = clean_root.shell("\n".join(documented_commands(PAGE, "Python")), user="tester").stdout
    assert "2 passed" in output
    assert time.monotonic() - start < INSTALLATION_SECONDS_MAX

    clean_root.copy(ROOT / "config", "/home/tester/config")
    clean_root.copy(ROOT / "examples/python", "/home/tester/examples")
    clean_root.copy(ROOT / "packaging/python/tests", "/home/tester/fixtures")
    clean_root.shell(".venv/bin/pytest -p no:cacheprovider -p pytester examples fixtures", user="tester")
    for command in [".venv/bin/klamm", ".venv/bin/python -m klamm"]:
        assert clean_root.shell(f"{command} --version", user="tester").stdout.startswith(f"klamm {VERSION}")
