"""The README of each folder of the source names all its files, and docs/packages.md gives the true sizes."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
PACKAGES = ("control", "cri_runtime", "ctl", "knarr", "protos", "proxy", "raftstore")
READMES = sorted(path for package in PACKAGES for path in (ROOT / package).rglob("README.md"))
IN_EVERY_FOLDER = {"__init__.py", "__main__.py"}


@pytest.mark.parametrize("readme", READMES, ids=lambda path: str(path.relative_to(ROOT)))
def test_a_readme_names_every_file(readme: Path) -> None:
    """A row for a folder covers all files in it. Folders with a README of their own have their own test."""
    text = readme.read_text()
    names = set(re.findall(r"([\w-]+\.py)`", text))
    names |= {name for row in re.findall(r"^\| ([^|]+)", text, re.MULTILINE) for name in re.findall(r"([\w-]+/)`", row)}
    others = [other.parent for other in READMES if readme.parent in other.parent.parents]
    unnamed = [
        str(path.relative_to(ROOT))
        for path in readme.parent.rglob("*.py")
        if not {path.name, *(f"{part}/" for part in path.relative_to(readme.parent).parent.parts)} & names
        and path.name not in IN_EVERY_FOLDER
        and "_pb2" not in path.name
        and not any(other in path.parents for other in others)
    ]
    assert unnamed == []


@pytest.mark.parametrize("package", [package for package in PACKAGES if package != "protos"])
def test_the_size_of_a_package_is_right_within_a_tenth(package: str) -> None:
    row = re.search(rf"^\| `{package}` \| ([\d,]+) \|(.*)", (ROOT / "docs/packages.md").read_text(), re.MULTILINE)
    assert row
    for folder, stated in [("", row[1]), *re.findall(r"`(\w+)` (\d+(?:,\d+)*)", row[2])]:
        lines = sum(path.read_bytes().count(b"\n") for path in (ROOT / package / folder).rglob("*.py"))
        assert int(stated.replace(",", "")) == pytest.approx(lines, rel=0.1), f"{package}/{folder}"
