"""Tracks a service's "overlay", the file changes that have been synced on top of its image."""

import io
import posixpath
import stat
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from typing import Protocol

from knarr.ctl.lib.container_paths import Found
from knarr.ctl.projects.compose.model import Hook
from knarr.ctl.projects.progress import warn
from knarr.ctl.projects.watch.index import Change, Stamp, read_stamp
from knarr.ctl.projects.watch.rules import Rule, is_below
from knarr.linux.shared_directories import shared_mount_of
from knarr.trees.content import FileContent
from knarr.trees.entry import DIRECTORY
from knarr.trees.entry import Entry as Member
from knarr.trees.keep import Keep
from knarr.trees.pack import pack
from knarr.trees.read import Reader

ARGUMENTS_MAX = 200
"""The maximum number of paths to pass to one ``rm`` or ``rmdir`` command."""
_KEEP = Keep(owner=(0, 0), mode_bits=0o1777)
"""The metadata to keep for synced files. Setuid and setgid are dropped, as the container's user will own them."""
_KERNEL_MOUNTS = ("/proc", "/sys", "/dev")


class Files(Protocol):
    """Looks up paths in a container."""

    def probe(self, paths: Sequence[str]) -> Mapping[str, Found]:
        """Return the file type at each path that can be looked up."""

    def resolve_directory(self, path: str) -> str:
        """Return the path of a directory without any symlinks, or "" if ``path`` does not lead to a directory."""


@dataclass(frozen=True)
class Entry:
    """A synced path in a container. It is a copy of ``source``, or a deletion if ``stamp`` is None."""

    source: Path
    stamp: Stamp | None
    is_directory: bool
    root: str
    """The destination directory of the sync rule, inside the container."""
    is_in_image: bool
    """Whether rebuilding the image would include this change."""
    is_added: bool = False
    """Whether the path was created after the last build."""
    new_parents: int = 0
    """The number of the path's parent directories that were newly created on the host."""
    root_source: Path | None = None
    """The host directory that is synced to ``root``, or None if the rule is for a single file."""

    @property
    def needs_build(self) -> bool:
        """Whether the change deletes a file from the image, which cannot be done by adding files to the image."""
        return not self.stamp and self.is_in_image and not self.is_added


Entries = Mapping[str, Entry]
"""Synced file changes, keyed by their path in the container."""


@dataclass
class Overlay:
    """The file changes that have been synced to a service since its last build."""

    entries: dict[str, Entry] = field(default_factory=dict)
    hooks: list[Hook] = field(default_factory=list)
    """The ``sync+exec`` commands that have run, and that must be repeated in each new container."""

    @property
    def differs_from_image(self) -> bool:
        """Whether any synced change would also alter the image if it were rebuilt."""
        return any(entry.is_in_image for entry in self.entries.values())

    def add(self, change: Change) -> None:
        """Record a file change that matches a sync rule."""
        rule = change.rule
        is_directory = any(stamp.is_directory for stamp in [change.new or change.old] if stamp)
        target = rule.target_of(change.path, is_directory)
        root_source = None if change.path == rule.path else rule.path
        root = posixpath.normpath(rule.target) if root_source else _root_of_file(target, change)
        is_in_image = rule.context is not None and not (rule.initial_sync and change.new)
        is_added = self.entries[target].is_added if target in self.entries else not (change.old or rule.initial_sync)
        self.entries[target] = Entry(
            change.path, change.new, is_directory, root, is_in_image, is_added, change.new_parents, root_source
        )

    def forget_built(self) -> None:
        """Discard the synced changes that a newly built image already contains."""
        self.entries = {target: entry for target, entry in self.entries.items() if not entry.is_in_image}
        if not self.entries:
            self.hooks = []

    def missing_from(self, present: Entries) -> dict[str, Entry]:
        """Return the synced changes that are absent from ``present`` or outdated there."""
        return {target: entry for target, entry in self.entries.items() if present.get(target) != entry}


def _root_of_file(target: str, change: Change) -> str:
    """Return the container directory for a single-file sync rule, as in Skaffold, omitting newly created parents."""
    root = posixpath.dirname(target)
    for parent in change.path.parents[: change.new_parents]:
        if parent.name == posixpath.basename(root):
            root = posixpath.dirname(root)
    return root


def find_corrections(synced: Entries, rules: Sequence[Rule]) -> tuple[Entries, list[Rule]]:
    """Return the changes that update the ``synced`` files to their state on the host, and the rules that match them.

    A file that no rule syncs any more is corrected only if it is part of the image, which then has the host's version.
    """
    find_share = cache(shared_mount_of)
    corrections = {}
    matched: dict[Rule, None] = {}
    for target, entry in synced.items():
        try:
            stamp = read_stamp(entry.source, not find_share(entry.root_source or entry.source))
        except OSError:  # the file may still exist, so it must not be deleted
            continue
        if stamp == entry.stamp:
            continue
        is_directory = stamp.is_directory if stamp else entry.is_directory
        own = [rule for rule in rules if rule.target and entry.source.is_relative_to(rule.path)]
        own = [
            rule for rule in own if rule.matches(entry.source) and rule.target_of(entry.source, is_directory) == target
        ]
        if own or entry.is_in_image:
            corrections[target] = replace(entry, stamp=stamp, is_directory=is_directory)
            matched |= dict.fromkeys(own)
    return corrections, [*matched]


def deleted_paths(entries: Entries, is_directory: bool) -> list[str]:
    """Return the deleted directories, or else the other deleted files. A directory comes after its contents."""
    deleted = (target for target, entry in entries.items() if not entry.stamp and entry.is_directory == is_directory)
    return sorted(deleted, reverse=True)


def removal_commands(entries: Entries) -> Iterator[list[str]]:
    """Yield the ``rm`` and ``rmdir`` commands that apply the deletions in ``entries``.

    Nothing is removed recursively, to protect files that the container created. The caller should ignore ``rmdir``
    failures.
    """
    for command, is_directory in ((["rm", "-f", "--"], False), (["rmdir", "--"], True)):
        targets = deleted_paths(entries, is_directory)
        for start in range(0, len(targets), ARGUMENTS_MAX):
            yield [*command, *targets[start : start + ARGUMENTS_MAX]]


def parents_of(target: str, entry: Entry) -> list[tuple[str, Path]]:
    """Return (container path, host path) for each parent of a synced file below ``entry.root``, innermost first."""
    pairs = zip(map(str, Path(target).parents), entry.source.parents, strict=False)
    return [(parent, source) for parent, source in pairs if len(parent) > len(entry.root)]


def plan_sync(entries: Entries, files: Files, mounts: Sequence[str]) -> tuple[Entries, dict[str, Path]]:
    """Return the file changes that can be applied to a container, and the files to put in the tar archive for it.

    The archive omits directories that already exist in the container, so that they keep their owner and mode. If a
    directory is a symlink there, the changes get the path that it leads to. They are skipped if that path is in one of
    the container's ``mounts``, whose data belongs to the host or outlives the container.
    """
    paths = required_directories(entries)
    found = files.probe(paths) if paths else {}
    resolve = cache(files.resolve_directory)
    applicable = {}
    redirected = {}
    sources: dict[str, Path] = {}
    for target, entry in entries.items():
        own = _directories_of(target, entry)
        links = [path for path in own if found.get(path) is Found.LINK]
        if links and entry.root != "/":
            link = links[-1]
            root = resolve(link)
            real_target = root + target.removeprefix(link)
            real_mounts = [resolve(mount) or mount for mount in mounts]
            if root in ("", "/") or is_below(real_target, [*real_mounts, *_KERNEL_MOUNTS]):
                warn(
                    f"{link} is not synced, because it is a symbolic link in the container that leads into a mount, "
                    "or to no directory. To follow the link, ignore the directory in this rule, and give it a rule "
                    "of its own"
                )
            elif target != link:  # the link and its directory stay, even if the host's directory is deleted
                redirected[real_target] = replace(entry, root=root, root_source=own[link])
            continue
        applicable[target] = entry
        if entry.stamp:
            sources |= {path: own[path] for path in own if found.get(path) in (Found.NOTHING, Found.FILE)}
            if not entry.is_directory or target not in found:
                sources[target] = entry.source
    if redirected:  # there may be more links behind the first
        more_applicable, more_sources = plan_sync(redirected, files, mounts)
        applicable |= more_applicable
        sources |= more_sources
    return applicable, sources


def required_directories(entries: Entries) -> list[str]:
    """Return the container directories that must exist for these synced files."""
    return sorted({path for target, entry in entries.items() for path in _directories_of(target, entry)})


def _directories_of(target: str, entry: Entry) -> dict[str, Path]:
    """Map each container directory that must exist for a synced file to the corresponding host directory."""
    directories = {target: entry.source} if entry.is_directory else {}
    directories.update(parents_of(target, entry))
    if entry.root_source and entry.root != "/":
        directories[f"{entry.root}/"] = entry.root_source  # the slash allows the root itself to be a link
    return directories


def archive(sources: Mapping[str, Path]) -> bytes:
    """Create a tar archive from a mapping of member names to host paths. Raises OSError."""
    members = (member for name in sorted(sources) for member in _read(name.strip("/"), sources[name]))
    return b"".join(pack(members, exact_times=True))


def _read(name: str, source: Path) -> Iterator[Member]:
    with suppress(FileNotFoundError, NotADirectoryError):  # the next change reports it
        for member in Reader(_KEEP).read(str(source), name, source.lstat()):
            member.mtime_ns = time.time_ns()  # programs that reload files compare times
            if isinstance(member.content, FileContent):  # an editor may still be writing it
                content = io.FileIO(member.content.fd, closefd=False).readall()
                member.content = [content]
                member.size = len(content)
            elif member.type == DIRECTORY:
                member.mode |= stat.S_IRWXU  # later syncs write into it
            yield member
