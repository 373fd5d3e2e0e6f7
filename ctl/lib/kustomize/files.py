"""Reads the files of a kustomization's directories. Files outside a directory are refused."""

import os
import re
from collections import Counter
from pathlib import Path
from urllib.parse import urlsplit

from knarr.ctl.lib.console.text_files import SUFFIXES, download, read_text, text_of
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.kustomize import NAMES as NAMES
from knarr.ctl.lib.kustomize.resource import KustomizeError, NeedsKustomize
from knarr.formats.redaction import redact
from knarr.storage.user_files import read_file

INCLUSIONS_MAX = 1000
"""How often one build may include the same base or component. Directories that include each other twice double it."""
_REPOSITORY = re.compile(r"(https?|ssh|file)://|git::|github\.com[/:]|[\w.-]+@[\w.-]+[:/]")


class Directory:
    """A kustomization directory. ``above`` is the chain of overlay directories that included it.

    The path of every file that is read or looked for is added to the set ``sources``.
    """

    def __init__(self, path: Path, above: tuple[Path, ...] = (), sources: set[Path] | None = None) -> None:
        if not os.path.isdir(path):  # noqa: PTH112 - never raises
            raise KustomizeError(f"{path} is not a directory: specify one that has a {NAMES[0]}")
        self.path = path.resolve()
        self.above = above
        self._inclusions = Counter[Path]()
        self._sources = set() if sources is None else sources

    def enter(self, name: str) -> Directory:
        """Open a base or component directory by its relative path. Raises KustomizeError for a cycle."""
        self._require_local(name)
        directory = Directory(self.path / name, (*self.above, self.path), self._sources)
        if directory.path in directory.above:
            raise KustomizeError(f"{self.path}: {name}: cycle detected")
        directory._inclusions = self._inclusions
        self._inclusions[directory.path] += 1
        if self._inclusions[directory.path] > INCLUSIONS_MAX:
            # kustomize has no such limit, so it must not get this directory as it would for a KustomizeError.
            problem = f"{directory.path} is included more than {INCLUSIONS_MAX} times"
            raise CtlError(f"{problem}: look for bases or components that are listed repeatedly")
        return directory

    def has_directory(self, name: str) -> bool:
        """Whether ``name`` is a directory."""
        return not is_inline(name) and os.path.isdir(self.path / name)  # noqa: PTH112 - never raises

    def read(self, name: str) -> bytes:
        """Read a file or URL. Raises KustomizeError if the file is unreadable or outside this directory."""
        try:
            is_url = name.startswith(("http://", "https://")) and urlsplit(name).path.lower().endswith(SUFFIXES)
            path = Path(os.path.realpath(self.path / name))
        except ValueError as err:
            raise KustomizeError(f"{self.path}: {redact(name)!r} is not a file name or URL: {err}") from err
        if is_url:
            return download(name)
        self._require_local(name)
        if not path.is_relative_to(self.path):
            raise KustomizeError(f"{self.path}: {name} is outside of the directory: copy it there, or make it a base")
        self._sources.add(path)
        try:
            return read_file(path)
        except OSError as err:
            raise KustomizeError(f"cannot read {path}: {err.strerror}") from err

    def read_text(self, name: str) -> str:
        """The text of a file. Raises as :meth:`read`."""
        return text_of(f"{self.path}/{name}", self.read(name))

    def file_or_inline(self, entry: str, field: str) -> tuple[str, str]:
        """Return a display name and the YAML text for an entry that is either a file name or inline YAML."""
        if is_inline(entry):
            return f"{self.path}: {field}", entry
        return f"{self.path}/{entry}", self.read_text(entry)

    def add_all_sources(self) -> None:
        """Record all non-hidden files under this directory as inputs of the build."""
        for parent, directories, files in os.walk(self.path):
            directories[:] = [name for name in directories if not name.startswith(".")]
            self._sources.update(Path(parent, name) for name in files if not name.startswith("."))

    def _require_local(self, name: str) -> None:
        if _REPOSITORY.match(name) and not os.path.exists(self.path / name):  # noqa: PTH110 - never raises
            raise NeedsKustomize(f"{self.path}: the repository {redact(name)}")

    def kustomization(self) -> tuple[str, str]:
        """The path and the text of the directory's kustomization file."""
        self._sources.update(self.path / name for name in NAMES)
        paths = [path for name in NAMES if (path := self.path / name).is_file()]
        if len(paths) != 1:
            what = "has more than one of" if paths else "has no kustomization:"
            raise KustomizeError(f"{self.path} {what} {', '.join(NAMES)}")
        return str(paths[0]), read_text(paths[0])


def is_inline(entry: str) -> bool:
    """Return whether an entry is inline YAML rather than a file name."""
    return "\n" in entry or entry.lstrip().startswith("{")
