"""The dependency versions that knarr declares support for."""

import re
import tomllib
from pathlib import Path

PROJECT = Path(__file__).parents[2]


def oldest(project: Path = PROJECT) -> list[str]:
    """Each dependency at the lowest version that pyproject.toml allows for the oldest Python, as pip's constraints."""
    declared = tomllib.loads((project / "pyproject.toml").read_text())["project"]["dependencies"]
    matches = [re.fullmatch(r"([\w.-]+)>=([\w.]+)", requirement) for requirement in declared if ";" not in requirement]
    assert all(matches), f"a dependency without a lowest version: {declared}"
    return [f"{match[1]}=={match[2]}" for match in matches if match]
