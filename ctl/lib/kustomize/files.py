"""Reads the files of a kustomization's directories. Files outside a directory are refused."""

from pathlib import Path
from urllib.parse import urlsplit

from ctl.lib.console.text_files import SUFFIXES, download, read_text
from ctl.lib.kustomize.resource import KustomizeError

NAMES = ("kustomization.yaml", "kustomization.yml", "Kustomization")
REMOTE = ("http://", "https://", "git@", "ssh://", "git::", "github.com/")


class Directory:
    """A directory with a kustomization. ``above`` are the directories that refer to it.

    ``sources`` receives the path of each file that is read or looked for, here and in the directories entered.
    """

    def __init__(self, path: Path, above: tuple[Path, ...] = (), sources: set[Path] | None = None) -> None:
        self.path, self.above = path.resolve(), above
        self._sources = set() if sources is None else sources
        if not self.path.is_dir():
            raise KustomizeError(f"{path} is not a directory: specify one that has a {NAMES[0]}")

    def enter(self, name: str) -> "Directory":
        """Another directory, by a path relative to this one."""
        directory = Directory(self.path / name, (*self.above, self.path), self._sources)
        if directory.path in directory.above:
            raise KustomizeError(f"{self.path}: {name}: cycle detected")
        return directory

    def has_directory(self, name: str) -> bool:
        """Whether ``name`` is a directory."""
        return (self.path / name).is_dir()

    def read(self, name: str) -> bytes:
        """The content of a file. Raises KustomizeError, also for a file outside the directory, because the names are
        untrusted."""
        if name.startswith(("http://", "https://")) and urlsplit(name).path.lower().endswith(SUFFIXES):
            return download(name)
        if name.startswith(REMOTE):
            raise KustomizeError(f"{self.path}: {name}: repositories are not fetched: clone it, and use the directory")
        path = (self.path / name).resolve()
        if not path.is_relative_to(self.path):
            raise KustomizeError(f"{self.path}: {name} is outside of the directory: copy it there, or make it a base")
        self._sources.add(path)
        try:
            return path.read_bytes()
        except OSError as err:
            raise KustomizeError(f"cannot read {path}: {err.strerror}") from err

    def kustomization(self) -> tuple[str, str]:
        """The path and the text of the directory's kustomization file."""
        self._sources.update(self.path / name for name in NAMES)
        paths = [path for name in NAMES if (path := self.path / name).is_file()]
        if len(paths) != 1:
            what = "has more than one of" if paths else "has no kustomization:"
            raise KustomizeError(f"{self.path} {what} {', '.join(NAMES)}")
        return str(paths[0]), read_text(paths[0])
