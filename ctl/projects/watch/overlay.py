"""The files that a service's containers should have in addition to those of its image."""

import io
import posixpath
import tarfile
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from knarr.ctl.projects.compose.model import Hook
from knarr.ctl.projects.watch.files import Change, Stamp

ARGUMENTS_MAX = 200
"""Paths per command line."""


@dataclass(frozen=True)
class Entry:
    """The state of one path in the container: a copy of ``source``, or deleted if there is no ``stamp``."""

    source: Path
    stamp: Stamp | None
    is_directory: bool
    root: str
    """The directory in the container that its rule writes to."""
    is_in_image: bool
    """Whether a rebuild makes the entry unnecessary."""
    is_added: bool = False
    """Whether the path was created after the last build."""

    @property
    def needs_build(self) -> bool:
        """Whether it deletes a path of the image, which adding files to that image cannot do."""
        return not self.stamp and self.is_in_image and not self.is_added


Entries = Mapping[str, Entry]
"""By path in the container."""


@dataclass
class Overlay:
    """What has been synced for a service since its last build."""

    entries: dict[str, Entry] = field(default_factory=dict)
    hooks: list[Hook] = field(default_factory=list)
    """The commands of ``sync+exec`` that have run. A new container needs them again."""

    @property
    def differs_from_image(self) -> bool:
        """Whether a new build would have other files than the last one."""
        return any(entry.is_in_image for entry in self.entries.values())

    def add(self, change: Change) -> None:
        """Record the change of a rule that has a target."""
        rule = change.rule
        is_directory = any(stamp.is_directory for stamp in [change.new or change.old] if stamp)
        target = rule.target_of(change.path, is_directory)
        root = posixpath.dirname(target) if change.path == rule.path else posixpath.normpath(rule.target)
        is_in_image = rule.context is not None and not (rule.initial_sync and change.new)
        is_added = self.entries[target].is_added if target in self.entries else not (change.old or rule.initial_sync)
        self.entries[target] = Entry(change.path, change.new, is_directory, root, is_in_image, is_added)

    def forget_built(self) -> None:
        """Drop what a new image contains."""
        self.entries = {target: entry for target, entry in self.entries.items() if not entry.is_in_image}
        if not self.entries:
            self.hooks = []

    def missing_from(self, present: Entries) -> dict[str, Entry]:
        """The entries that a container with ``present`` still needs."""
        return {target: entry for target, entry in self.entries.items() if present.get(target) != entry}


def removal_commands(entries: Entries) -> Iterator[list[str]]:
    """The commands that apply the deletions. None is recursive, so files that the container created are safe.

    ``rmdir`` fails for a directory that has such files, which is not an error.
    """
    deleted = sorted((target for target, entry in entries.items() if not entry.stamp), reverse=True)
    for command, is_directory in ((["rm", "-f", "--"], False), (["rmdir", "--"], True)):
        targets = [target for target in deleted if entries[target].is_directory == is_directory]
        for start in range(0, len(targets), ARGUMENTS_MAX):
            yield [*command, *targets[start : start + ARGUMENTS_MAX]]


def copied(entries: Entries) -> dict[str, Entry]:
    """The entries to copy. A directory with content is omitted: it is created anyway, or keeps its owner and mode."""
    parents = {posixpath.dirname(target) for target, entry in entries.items() if entry.stamp}
    return {target: entry for target, entry in sorted(entries.items()) if entry.stamp and target not in parents}


def archive(sources: Mapping[str, Path]) -> bytes:
    """A tar archive of host files, by their names in it. Raises OSError."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, source in sources.items():
            with suppress(FileNotFoundError, NotADirectoryError):  # the next change reports it
                tar.inodes.clear()  # type: ignore[attr-defined]  # store hard links as files
                member = tar.gettarinfo(source, name.lstrip("/"))
                member.uid = 0
                member.gid = 0
                member.uname = ""
                member.gname = ""
                member.mtime = time.time()  # programs that reload files compare times
                content = source.read_bytes() if member.isreg() else b""  # its size may have changed
                member.size = len(content)
                tar.addfile(member, io.BytesIO(content))
    return buffer.getvalue()
