"""docs/packages.md gives the true sizes of the packages."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
PACKAGES = ("control", "cri_runtime", "ctl", "knarr", "protos", "proxy", "raftstore")


@pytest.mark.parametrize("package", [package for package in PACKAGES if package != "protos"])
def test_the_size_of_a_package_is_right_within_a_tenth(package: str) -> None:
    row = re.search(rf"^\| `{package}` \| ([\d,]+) \|(.*)", (ROOT / "docs/packages.md").read_text(), re.MULTILINE)
    assert row
    for folder, stated in [("", row[1]), *re.findall(r"`(\w+)` (\d+(?:,\d+)*)", row[2])]:
        lines = sum(path.read_bytes().count(b"\n") for path in (ROOT / package / folder).rglob("*.py"))
        assert int(stated.replace(",", "")) == pytest.approx(lines, rel=0.1), f"{package}/{folder}"
