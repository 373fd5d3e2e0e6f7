"""CI runs a test for each sentence under "Guarantees" in a README, and for each row of ownership.md."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from knarr.installation.packages import PACKAGES

ROOT = Path(__file__).resolve().parents[3]
GUARANTEES = tomllib.loads(Path(__file__).with_name("guarantees.toml").read_text())
SECTION = re.compile(r"^#+ Guarantees\n(.*?)(?=^#|\Z)", re.MULTILINE | re.DOTALL)
ITEM = re.compile(r"^- (.*(?:\n  .*)*)", re.MULTILINE)
SENTENCE_BREAK = re.compile(r"(?<=[^.]\.) (?=[A-Z`])")
ROW = re.compile(r"^\| (?!Action |---).*\|(.*)\|$", re.MULTILINE)


def guarantees_of(readme: Path) -> list[str]:
    """The sentences, without emphasis."""
    items = ITEM.findall("".join(SECTION.findall(readme.read_text())))
    lines = [" ".join(item.replace("**", "").split()) for item in items]
    return [sentence for line in lines for sentence in SENTENCE_BREAK.split(line)]


def ownership_tests() -> list[str]:
    """The files and functions in the last column, as pytest's IDs below ``tests``."""
    tests = []
    for row in ROW.finditer((ROOT / "docs/internals/ownership.md").read_text()):
        named = re.findall(r"`tests/([^`]+)`", row[1])
        assert named, f"this row names no test: {row[0]}"
        tests += [name.replace(": ", "::") for name in named]
    return tests


def test_each_guarantee_names_its_tests() -> None:
    readmes = {path for package in ("knarr", *PACKAGES) for path in (ROOT / package).rglob("README.md")}
    for readme in readmes | {ROOT / name / "README.md" for name in GUARANTEES}:
        table = GUARANTEES.get(str(readme.parent.relative_to(ROOT)), {})
        sentences = guarantees_of(readme)
        untested = [sentence for sentence in sentences if not sentence.startswith(tuple(table))]
        assert not untested, f"guarantees.toml names no test for these sentences of {readme}"
        for start, tests in table.items():
            assert sum(sentence.startswith(start) for sentence in sentences) == 1, f"{readme}: {start}"
            assert tests, start


def test_a_row_of_ownership_names_its_function_if_the_file_has_long_tests() -> None:
    files = [name for name in ownership_tests() if "::" not in name]
    assert [name for name in files if "\n@pytest.mark.long\n" in (ROOT / "tests" / name).read_text()] == []


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_each_named_test_has_a_variant_that_ci_always_runs() -> None:
    named = {test for table in GUARANTEES.values() for tests in table.values() for test in tests}
    named.update(ownership_tests())
    files = sorted({f"tests/{name.partition('::')[0]}" for name in named})
    selection = ["-m", "not long", *files]
    command = [sys.executable, "-m", "pytest", "--collect-only", "--verbosity=-1", *selection]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
    functions = set(re.findall(r"^tests/(\S+\.py::\w+)", result.stdout, re.MULTILINE))
    assert named - functions - {name.partition("::")[0] for name in functions} == set()
