"""Checks that few files of ctl know whether a node uses ptrace. The others ask an ``Isolation`` what it can do."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

CTL = Path(__file__).parents[3] / "ctl"
MAY_KNOW = {
    "local/state/isolation.py",  # describes each isolation
    "local/state/setting_fields.py",  # stores the choice
    "local/state/resolution.py",
    "local/state/upgrade_notes.py",
    "local/host/rootless/isolation.py",  # makes the choice
    "local/host/rootless/namespaces.py",
    "local/host/rootless/sandbox.py",
    "local/doctor/facts/host_platform.py",  # reports the choice
    "local/doctor/host_platform.py",
}


def words_of(source: str) -> Iterator[str]:
    """Yield the identifiers and imported modules of a file, and its strings that are not sentences."""
    for node in ast.walk(ast.parse(source)):
        for _, value in ast.iter_fields(node):
            texts = value if isinstance(value, list) else [value]
            yield from (text for text in texts if isinstance(text, str) and " " not in text)


def knows(source: str) -> bool:
    suspects = ("ptrace", "knarr_isolation", "isolation_variable")
    if not any(suspect in source.lower() for suspect in suspects):
        return False
    return any(suspect in word.lower() for word in words_of(source) if word != "SYS_PTRACE" for suspect in suspects)


def test_at_most_ten_files_know_whether_ptrace_is_in_use() -> None:
    knowing = {str(file.relative_to(CTL)) for file in CTL.rglob("*.py") if knows(file.read_text())}
    assert knowing == MAY_KNOW, "add an attribute or a method to Isolation in ctl/local/state/isolation.py instead"
    assert len(MAY_KNOW) <= 10


@pytest.mark.parametrize(
    "source",
    [
        "settings.uses_ptrace",
        "layout.ptrace.exists()",
        "was_ptrace(layout)",
        "replace(settings, uses_ptrace=True)",
        "getattr(settings, 'uses_ptrace')",
        "(layout.state_dir / '.scratch-ptrace').exists()",
        "from knarr.ctl.local.state.isolation import WITHOUT_PTRACE as USUAL",
        "os.environ.get('KNARR_ISOLATION')",
    ],
)
def test_the_ways_around_the_object_are_found(source: str) -> None:
    assert knows(source)
