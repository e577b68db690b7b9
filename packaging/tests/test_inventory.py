"""Tests the checksums, the software bills of materials and the license notices."""

import json
import re

from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator
from harness import IMAGE_FILE, MACHINE, PACKAGES, VERSION, run

PREFIX = f"klamm-{VERSION}-linux-{MACHINE}"


def test_every_package_has_a_matching_checksum() -> None:
    checked = re.findall(r"^(.*): OK$", run("sha256sum", "--check", "SHA256SUMS", cwd=PACKAGES).stdout, re.MULTILINE)
    packages = {path.name for path in PACKAGES.glob(f"klamm?{VERSION}*")}
    assert f"{PREFIX}.tar.gz" in packages
    assert packages <= set(checked)


def test_the_sboms_are_valid_and_list_only_shipped_code() -> None:
    for path, system_packages in [(PACKAGES / f"{PREFIX}.cdx.json", False), (IMAGE_FILE.with_suffix(".cdx.json"), True)]:
        assert JsonStrictValidator(SchemaVersion.V1_5).validate_str(path.read_text()) is None
        names = {component["name"] for component in json.loads(path.read_text())["components"]}
        assert {"tokio", "rustls", "zstd-sys", "rust-std"} <= names
        assert not {"proptest", "syn", "cc", "klamm-io"} & names
        assert ({"bash", "libc6"} <= names) == system_packages


def test_the_notices_cover_every_component() -> None:
    notices = (PACKAGES / f"{PREFIX}.licenses.txt").read_text()
    for component in json.loads((PACKAGES / f"{PREFIX}.cdx.json").read_text())["components"]:
        assert f"\n{component['name']} {component['version']}: " in notices
        assert f"\n{component['name']} {component['version']}\n" in notices, "the component has no license text"
    # The C libraries that crates bundle have their own notices.
    for owner in ["Meta Platforms", "Microsoft Corporation, Daan Leijen", "Amazon.com"]:
        assert owner in notices
