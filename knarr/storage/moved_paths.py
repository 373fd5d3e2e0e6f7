"""Translates paths that were stored before a state directory was renamed, copied or put behind a link."""

import json
import os
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass, field
from pathlib import Path, PurePath
from typing import Any

from knarr.storage.files import replacing


@dataclass(frozen=True)
class MovedPaths:
    """Translates paths in directories that have moved. Translating a path a second time does not change it."""

    directories: Mapping[str, str] = field(default_factory=dict)
    """Maps each former path to the current one."""

    def translate(self, text: str) -> str:
        """Return the new path for a path in a moved directory. Any other ``text`` is returned unchanged."""
        current = {new: new for new in self.directories.values()}  # a new directory may be inside the old one
        directories = {**self.directories, **current}
        path = PurePath(text)
        old = next((str(parent) for parent in (path, *path.parents) if str(parent) in directories), None)
        if old is None or old in current:
            return text
        new = Path(directories[old])
        rest = path.relative_to(old)
        # The user may have left unrelated files behind, so a path moves only with its top-level entry.
        entry = new.joinpath(*rest.parts[:1])
        is_transient = entry.name == "cri" or entry.suffix == ".sock"  # the runtime creates these when it starts
        return str(new / rest) if is_transient or os.path.lexists(entry) else text

    def translate_json(self, value: Any, keys: Container[str] | None = None, key: str = "") -> Any:
        """Return a copy of a JSON value in which all strings, or only those under ``keys``, are translated."""
        if isinstance(value, dict):
            return {name: self.translate_json(item, keys, name) for name, item in value.items()}
        if isinstance(value, list):
            return [self.translate_json(item, keys, key) for item in value]
        if isinstance(value, str) and (keys is None or key in keys):
            return self.translate(value)
        return value


def rewrite(path: Path, edit: Callable[[bytes], bytes]) -> None:
    """Edit a file atomically and durably, and keep its mode. Raises OSError.

    A missing or damaged file is skipped, because the code that uses the file knows how to handle that.
    """
    try:
        before = path.read_bytes()
        after = edit(before)
    except FileNotFoundError, ValueError, KeyError, TypeError, AttributeError:
        return
    if after != before:
        with replacing(path, 0o600) as file:
            os.fchmod(file.fileno(), path.stat().st_mode)
            file.write(after)


def rewrite_json(path: Path, edit: Callable[[Any], Any]) -> None:
    """Like ``rewrite``, but ``edit`` receives and returns the parsed content of a JSON file."""

    def edit_text(text: bytes) -> bytes:
        edited = edit(json.loads(text))
        return text if edited == json.loads(text) else json.dumps(edited).encode()

    rewrite(path, edit_text)
