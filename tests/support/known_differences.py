"""Compare the differences from Kubernetes that a test has found with those in known_differences.yaml."""

import re
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import yaml

FILE = Path(__file__).parents[1] / "contract" / "envtest" / "known_differences.yaml"


def leaves(value: Any, path: str = "") -> set[str]:
    """Each scalar and empty container in JSON data, as ``.PATH=VALUE``."""
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if not value or not isinstance(value, list | dict):
        return {f"{path}={value!r}"}
    items = enumerate(value) if isinstance(value, list) else value.items()
    return {leaf for key, item in items for leaf in leaves(item, f"{path}.{key}")}


def entries_for(comparison: str, file: Path = FILE, version: str = "") -> list[dict[str, Any]]:
    """Return the entries of a comparison that apply to a minor version of the reference."""
    entries = yaml.safe_load(file.read_text())[comparison]
    return [entry for entry in entries if version in entry.get("versions", [version])]


def unexpected(
    comparison: str, found: Iterable[str], is_complete: bool, file: Path = FILE, version: str = ""
) -> list[str]:
    """The differences that no entry covers, and, if the run ``is_complete``, the entries that no longer apply.

    ``version`` is the minor version of the reference, such as 1.34. Entries for other versions are ignored.
    """
    entries = entries_for(comparison, file, version)
    counts = Counter()
    problems = []
    for line in found:
        index = next((index for index, entry in enumerate(entries) if re.search(entry["match"], line)), None)
        counts[index] += 1
        if index is None:
            problems.append(f"new difference: {line}")
    for index, entry in enumerate(entries):
        if counts[index] > entry.get("at_most", counts[index]):
            problems.append(f"{counts[index]} differences instead of {entry['at_most']}: {entry['reason']}")
        elif is_complete and not counts[index]:
            problems.append(f"no longer applies: {entry['reason']}")
    return problems
