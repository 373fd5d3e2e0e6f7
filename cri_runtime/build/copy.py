"""Plan COPY and ADD: which files are copied where. Only reads.

COPY of a directory copies its contents, not the directory itself. A symbolic link that is a source is followed; links
in a copied directory stay links. :mod:`.attributes` decides owners, modes and times.

Source: the Dockerfile reference, "COPY" and "ADD"; where it is silent, what BuildKit does.
"""

import stat
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial

from knarr.cri_runtime.build.archives import IMPLIED_NS
from knarr.cri_runtime.build.attributes import Attributes, CopyFlags, EntryRole, attributes
from knarr.cri_runtime.build.errors import StepFailed
from knarr.cri_runtime.build.items import Item, Items, Stream
from knarr.cri_runtime.build.matching import has_glob, is_excluded, matches_name
from knarr.cri_runtime.build.parser import Heredoc
from knarr.cri_runtime.build.state import CopyFiles
from knarr.cri_runtime.build.walk import walk
from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.tree import Rel, Stack, StackEntry, split


@dataclass(frozen=True)
class Source:
    """The files from which a COPY copies."""

    stack: Stack
    title: str
    """A name for messages: "the build context", "--from=builder"."""
    keeps_owner: bool
    """Whether files keep their owner. Otherwise they are owned by root."""
    mode: int | None = None
    """The mode of all files; None: their own."""
    mtime_ns: int | None = None
    """The modification time of everything; None: its own."""

    def attributes(self, entry: StackEntry) -> Attributes:
        """The attributes of a file in this source, before flags such as ``--chown`` apply."""
        st = entry.st
        uid, gid = (st.st_uid, st.st_gid) if self.keeps_owner else (0, 0)
        mode = stat.S_IMODE(st.st_mode) if self.mode is None or entry.is_dir else self.mode
        return Attributes(uid, gid, mode, st.st_mtime_ns if self.mtime_ns is None else self.mtime_ns)


def plan_copy(
    action: CopyFiles, source: Source, stage: Stack, flags: CopyFlags, without: Collection[Rel] = ()
) -> Items:
    """The items of one COPY. ``without``: paths of archives, which are unpacked instead of copied.

    Blocks. Raises StepFailed naming line and file, UnsafeLayer.
    """
    return _Planner(action, source, stage, flags).items(without)


def named_files(action: CopyFiles, source: Source, stage: Stack) -> dict[Rel, Item]:
    """The files (not directories) that are sources of an ADD, by path. Blocks. Raises as :func:`plan_copy`."""
    return _Planner(action, source, stage, CopyFlags(None, None, 0)).named_files()


def plan_archive(contents: Stack, stage: Stack, target: Rel, flags: CopyFlags) -> Items:
    """The items of an archive. ``contents`` is the unpacked archive, with its files at their paths in the image."""

    def stream() -> Iterator[Item]:
        for place, entry, fd in walk(contents, ()):
            if not entry.is_dir or entry.st.st_mtime_ns != IMPLIED_NS:
                attrs = attributes(EntryRole.ARCHIVED, flags, _OWN.attributes(entry), None, entry.is_dir)
                yield Item(place, *attrs, (contents, place, entry), None, fd)
                continue
            existing = stage.lookup(place)
            if existing is None or not existing.is_dir:
                part = EntryRole.NEW_PARENT if len(place) <= len(target) else EntryRole.IMPLIED
                yield Item(place, *attributes(part, flags, _NO_ATTRIBUTES, None, is_dir=True))

    return Items([stream], stage, lambda parents: Item(parents, *_parent_attributes(flags)))


_NO_ATTRIBUTES = Attributes(0, 0, 0, 0)
_OWN = Source(Stack(()), "", keeps_owner=True)


def _parent_attributes(flags: CopyFlags) -> Attributes:
    """The attributes of a parent directory that must be created."""
    return attributes(EntryRole.NEW_PARENT, flags, _NO_ATTRIBUTES, None, is_dir=True)


@dataclass(frozen=True)
class _Match:
    """A file or directory that a source argument refers to."""

    name: str
    named: Rel
    """Its path as written or found by the glob, without following links."""
    place: Rel
    """Its canonical path."""
    entry: StackEntry
    pivot: int
    """How many components of ``named`` are before ``/./``."""


def _pivot(text: str) -> int:
    before, separator, _ = text.removeprefix("./").partition("/./")
    return len(split(before)) if separator else 0


class _Planner:
    def __init__(self, action: CopyFiles, source: Source, stage: Stack, flags: CopyFlags) -> None:
        self._action = action
        self._source = source
        self._stage = stage
        self._flags = flags
        self._is_plain = flags.owner is None and flags.mode is None
        self._base = stage.resolve(split(action.target), follow_last=True)
        self._matched = [match for text in action.sources for match in self._matches(text)]
        if not action.parents:
            self._check_target()

    def items(self, without: Collection[Rel]) -> Items:
        """Everything that is copied, with a stream for each match."""
        matches = [match for match in self._matched if match.place not in without]
        streams: list[Stream] = [partial(self._stream, number, match) for number, match in enumerate(matches)]
        streams += [partial(self._document, document) for document in self._action.documents]
        if self._action.parents and not streams:  # the target is created even if no file matches
            streams = [self._target]
        return Items(streams, self._stage, lambda target: Item(target, *_parent_attributes(self._flags)))

    def named_files(self) -> dict[Rel, Item]:
        """See the function :func:`named_files`."""
        files = [match for match in self._matched if not match.entry.is_dir]
        return {match.place: self._item(EntryRole.COPIED, self._base, match.place, match.entry) for match in files}

    def _stream(self, number: int, match: "_Match") -> Iterator[Item]:
        """The items of a match. ``number`` is their group: files of different matches are not hard-linked."""
        for item in self._items_of(match):
            yield replace(item, group=number) if number and item.inode else item

    def _items_of(self, match: "_Match") -> Iterator[Item]:
        if self._action.parents:
            return self._with_parents(match)
        if match.entry.is_dir:
            return self._directory(match, self._base, EntryRole.TARGET)
        return self._place(EntryRole.COPIED, self._file_target(match.name), match.place, match.entry)

    def _target(self) -> Iterator[Item]:
        if self._base and self._stage.lookup(self._base) is None:
            yield Item(self._base, *_parent_attributes(self._flags))

    def _document(self, document: Heredoc) -> Iterator[Item]:
        target = self._file_target(document.name)
        existing = self._stage.lookup(target)
        if existing is not None and existing.is_dir:
            raise self._conflict(target, existing)
        own = Attributes(0, 0, 0o644, self._flags.now_ns)
        attrs = attributes(EntryRole.COPIED, self._flags, own, None, is_dir=False)
        yield Item(target, *attrs, None, document.content.encode())

    def _fail(self, message: str) -> StepFailed:
        return StepFailed(self._action.line, message)

    def _matches(self, text: str) -> "list[_Match]":
        """Find the files that a source argument refers to."""
        stack = self._source.stack
        pattern = [name for name in split(text) if name != ".."]
        places = list(self._glob((), pattern)) if has_glob(text) else [stack.resolve(split(text), follow_last=True)]
        matches = []
        for place in places:
            real = stack.resolve(place, follow_last=True)
            entry = stack.lookup(real)
            if entry is not None:
                name = place[-1] if has_glob(text) and place else (split(text) or ("",))[-1]
                matches.append(_Match(name, place if has_glob(text) else tuple(pattern), real, entry, _pivot(text)))
        if not matches and not has_glob(text):  # a glob may match nothing: "yarn.lock*" is used for optional files
            raise self._fail(f'"{text}" is not in {self._source.title}{self._hint(text)}')
        return [match for match in matches if not self._is_excluded(match)]

    def _is_excluded(self, match: "_Match") -> bool:
        path = self._excludable(match)
        if not path and not match.entry.is_dir:
            path = (match.name,)
        return is_excluded(path, self._action.exclude)

    def _excludable(self, match: "_Match") -> Rel:
        """The path of a match as --exclude sees it.

        Patterns are relative to the copied directory, but with --parents they include the path that it keeps.
        """
        return match.named[match.pivot :] if self._action.parents else ()

    def _hint(self, text: str) -> str:
        if self._source.title == "the build context" and (text.startswith("..") or "/.." in text):
            return ": paths outside the context cannot be copied"
        return " (or .dockerignore excludes it)" if self._source.title == "the build context" else ""

    def _glob(self, at: Rel, pattern: Sequence[str]) -> Iterator[Rel]:
        if not pattern:
            yield at
            return
        if pattern[0] == "**":
            yield from self._glob(at, pattern[1:])
        here = self._source.stack.resolve(at, follow_last=True)
        entry = self._source.stack.lookup(here)
        if entry is None or not entry.is_dir:
            return
        for name in self._source.stack.listdir(here):
            if pattern[0] == "**":
                inner = self._source.stack.lookup((*here, name))
                if inner is not None and inner.is_dir:  # do not follow links: they may form a loop
                    yield from self._glob((*at, name), pattern)
            elif matches_name(pattern[0], name):
                yield from self._glob((*at, name), pattern[1:])

    def _check_target(self) -> None:
        """Raise StepFailed if several files would be copied to one path.

        Multiple sources need a target that ends in ``/``. For the files of one glob, an existing directory is enough.
        """
        named = len(self._action.sources) + len(self._action.documents)
        files = sum(not match.entry.is_dir for match in self._matched)
        if self._is_directory_target() or (named < 2 and (files < 2 or self._target_is_existing_dir())):
            return
        raise self._fail(f"multiple files are copied to {self._action.target}: a destination directory must end in /")

    def _is_directory_target(self) -> bool:
        return self._action.target.endswith("/")

    def _file_target(self, name: str) -> Rel:
        return (*self._base, name) if self._is_directory_target() or self._target_is_existing_dir() else self._base

    def _target_is_existing_dir(self) -> bool:
        """Whether the target is an existing directory of the stage."""
        existing = self._stage.lookup(self._base)
        return existing is not None and existing.is_dir

    def _with_parents(self, match: "_Match") -> Iterator[Item]:
        """Copy a match into the target directory, with the directories in the path of its source."""
        parents = match.named[match.pivot :]
        stack = self._source.stack
        for depth in range(1, len(parents)):
            above = stack.resolve(match.named[: match.pivot + depth], follow_last=True)
            entry = stack.lookup(above)
            if entry is not None and entry.is_dir:
                yield from self._place(EntryRole.PARENT_DIRECTORY, (*self._base, *parents[:depth]), above, entry)
        target = (*self._base, *parents)
        if match.entry.is_dir:
            yield from self._directory(match, target, EntryRole.COPIED if parents else EntryRole.TARGET)
        else:
            yield from self._place(EntryRole.COPIED, target, match.place, match.entry)

    def _directory(self, match: "_Match", base: Rel, part: EntryRole) -> Iterator[Item]:
        """Copy the contents of a directory to ``base``."""
        place = match.place
        yield from self._place(part, base, place, match.entry)
        new: Rel | None = base if base and self._stage.lookup(base) is None else None
        above = self._excludable(match)
        for rel, entry, fd in walk(self._source.stack, place):
            if self._action.exclude and is_excluded((*above, *rel), self._action.exclude):
                continue
            target = (*base, *rel)
            if new is not None and target[: len(new)] != new:
                new = None
            if new is not None:  # the directory is new to the stage, so all below it is new: skip the lookups
                if not stat.S_ISSOCK(entry.st.st_mode):
                    yield self._item(EntryRole.COPIED, target, (*place, *rel), entry, fd)
                continue
            yield from self._place(EntryRole.COPIED, target, (*place, *rel), entry, fd)
            if entry.is_dir and self._stage.lookup(target) is None:
                new = target

    def _place(self, part: EntryRole, target: Rel, place: Rel, entry: StackEntry, dir_fd: int = -1) -> Iterator[Item]:
        """Yield an item, unless it is a directory that exists and needs no change.

        Raises StepFailed if the stage has a file where a directory is needed, or the reverse.
        """
        if not target or stat.S_ISSOCK(entry.st.st_mode):
            return
        existing = self._stage.lookup(target)
        if existing is not None and existing.is_dir != entry.is_dir:
            raise self._conflict(target, existing)
        if existing is None or not existing.is_dir:
            yield self._item(part, target, place, entry, dir_fd)
            return
        current = _OWN.attributes(existing)
        attrs = attributes(part, self._flags, self._source.attributes(entry), current, is_dir=True)
        if attrs != current:
            yield Item(target, *attrs, (self._source.stack, place, entry), None, dir_fd)

    def _conflict(self, target: Rel, existing: StackEntry) -> StepFailed:
        what = "a directory" if existing.is_dir else "not a directory"
        return self._fail(f'"/{"/".join(target)}" is {what} in the image')

    def _item(self, part: EntryRole, target: Rel, place: Rel, entry: StackEntry, dir_fd: int = -1) -> Item:
        """The item for a new file or directory, or for a file that replaces another."""
        attrs = self._source.attributes(entry)
        if part is not EntryRole.COPIED or not self._is_plain:  # else skip the call: a context may have a million files
            attrs = attributes(part, self._flags, attrs, None, entry.is_dir)
        return Item(target, *attrs, (self._source.stack, place, entry), None, dir_fd)


def plan_directory(target: str, stage: Stack, flags: CopyFlags) -> list[Item]:
    """The directories that WORKDIR must create, with the owner in ``flags``; empty if all exist. Raises UnsafeLayer."""
    place = stage.resolve(split(target), follow_last=True)
    items = []
    for depth in range(1, len(place) + 1):
        existing = stage.lookup(place[:depth])
        if existing is None:
            items.append(Item(place[:depth], *_parent_attributes(flags)))
        elif not existing.is_dir:
            raise UnsafeLayer(f'"/{"/".join(place[:depth])}" is not a directory in the image')
    return items
