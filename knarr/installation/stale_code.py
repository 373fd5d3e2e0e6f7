"""Detects that the generated code of a checkout is older than its .proto files."""

import sys
from pathlib import Path

from knarr.installation.release import HOME


def stale_code_error(home: Path = HOME) -> str:
    """Return an error message if a checkout's generated code is out of date, or else an empty string."""
    if not (home / "pyproject.toml").exists():
        return ""
    directory = home / "protos"
    changed_at = max(map(_mtime, directory.rglob("*.proto")), default=0.0)
    if changed_at <= _mtime(directory / "fields.tsv"):
        return ""
    return (
        f"the files in {directory} are newer than the code generated from them: "
        f"run '{sys.executable} -m pip install --editable {home}'"
    )


def _mtime(path: Path) -> float:
    try:
        return path.stat().st_mtime
    except FileNotFoundError:
        return 0.0
