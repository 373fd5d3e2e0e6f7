"""Plan COPY and ADD: which files are copied where. Only reads.

COPY of a directory copies its contents, not the directory itself. A symbolic link that is a source is followed; links
in a copied directory stay links. :mod:`.attributes` decides owners, modes and times.

The sources are copied one after the other. If the target does not exist and has no final slash, the first source
decides whether it becomes a file or a directory.

Source: the Dockerfile reference, "COPY" and "ADD"; where it is silent, what BuildKit does.
"""

import stat
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import NamedTuple

from knarr.cri_runtime.build.archives import IMPLIED_NS, OpenFile
from knarr.cri_runtime.build.attributes import Attributes, CopyFlags, EntryRole, attributes
from knarr.cri_runtime.build.context.ignore import Ignore, IgnoreError
from knarr.cri_runtime.build.errors import StepFailed, docker_warning
from knarr.cri_runtime.build.items import Item, Items, Stream
from knarr.cri_runtime.build.parser import Heredoc
from knarr.cri_runtime.build.state import CopyFiles
from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.stack import Stack, StackEntry
from knarr.formats import wildcards
from knarr.formats.patterns import PatternError
from knarr.trees.tree import Rel, resolve, split


@dataclass(frozen=True)
class Source:
    """The source files of a COPY instruction."""

    stack: Stack
    title: str
    """A name for messages: "the build context", "--from=builder"."""
    keeps_owner: bool
    """Whether copied files keep their owner. If false, they are owned by root."""
    mode: int | None = None
    """The mode to give all copied files, or None to keep their modes."""
    mtime_ns: int | None = None
    """The modification time to give all copied entries, or None to keep their times."""
    is_repository: bool = False
    """Whether the source is a git repository."""

    def attributes(self, entry: StackEntry) -> Attributes:
        """The attributes of a file in this source, before flags such as ``--chown`` apply."""
        st = entry.st
        uid, gid = (st.st_uid, st.st_gid) if self.keeps_owner else (0, 0)
        mode = stat.S_IMODE(st.st_mode) if self.mode is None or entry.is_dir else self.mode
        return Attributes(uid, gid, mode, st.st_mtime_ns if self.mtime_ns is None else self.mtime_ns)


class Origin(NamedTuple):
    """A file or directory that a step reads, with everything below it."""

    stack: Stack
    place: Rel
    name: str = ""
    """The file name that the source argument matched. ``place`` has a different name if a symlink was followed."""


Unpack = Callable[[OpenFile, Rel], Stack | None]
"""A callback that unpacks a file into an image directory. It returns the new files, or None for a non-archive."""
_NO_ATTRIBUTES = Attributes(0, 0, 0, 0)
_OWN = Source(Stack(()), "", keeps_owner=True)


class CopyPlan:
    """Collects the sources of one COPY or ADD. The methods block, and raise StepFailed or UnsafeLayer."""

    def __init__(self, action: CopyFiles, stage: Stack, flags: CopyFlags) -> None:
        self.action = action
        self.stage = stage
        self.flags = flags
        self.warnings: list[str] = []
        self.target = stage.resolve(split(action.target), follow_last=True)
        existing = stage.lookup(self.target)
        self._is_directory = action.target.endswith("/") or (existing is not None and existing.is_dir)
        self._streams: list[Stream] = []
        self.origins: list[Origin] = []
        """The files and directories that the sources have matched."""

    def add(self, text: str, source: Source, unpack: Unpack | None = None) -> None:
        """Add the files that one source argument matches."""
        if not source.stack.trees and not split(text):  # the root of a stage without files
            self._is_directory = True
            self._streams.append(self._empty_target)
            return
        reader = _SourceReader(self, source)
        for match in reader.find(text):
            # --parents also copies the attributes of the directories above the match.
            self.origins.append(Origin(source.stack, () if self.action.parents else match.place, match.name))
            is_file = stat.S_ISREG(match.entry.st.st_mode)
            if unpack and is_file and (contents := unpack(partial(match.entry.tree.open, match.place), self.target)):
                self._is_directory = True
                self._streams.append(partial(self._archive, contents))
                continue
            self._is_directory |= match.entry.is_dir or self.action.parents
            self._streams.append(partial(reader.stream, len(self._streams), match, self._file_target(match.name)))

    def add_document(self, document: Heredoc) -> None:
        """Add a here-document as a file."""
        name = document.name.rpartition("/")[2]
        if name in ("", ".", ".."):
            raise StepFailed(self.action.line, f'the name of the here-document "{document.name}" is not a file name')
        target = self._file_target(name)
        existing = self.stage.lookup(target)
        if existing is not None and existing.is_dir:
            raise _conflict(self.action.line, target, existing)
        own = Attributes(0, 0, 0o644, self.flags.now_ns)
        attrs = attributes(EntryRole.COPIED, self.flags, own, None, is_dir=False)
        self._streams.append(lambda: iter([Item(target, *attrs, None, document.content.encode())]))

    def items(self) -> Items:
        """Return everything that is copied."""
        streams = self._streams
        if self.action.parents and not streams:  # the target is created even if no file matches
            streams = [self._empty_target]
        return Items(streams, self.stage, partial(_new_directory, self.stage, self.flags))

    def _empty_target(self) -> Iterator[Item]:
        yield from plan_directory(self.action.target, self.stage, self.flags)

    def _file_target(self, name: str) -> Rel:
        if self._is_directory:
            return (*self.target, name)
        if len(self._streams) == 1:
            target = self.action.target
            self.warnings.append(
                f"Dockerfile:{self.action.line}: several files are copied to the file {target}, so only the last one "
                f"remains; write {target}/ to copy them into a directory"
            )
        return self.target

    def _archive(self, contents: Stack) -> Iterator[Item]:
        """Yield the items of an unpacked archive, whose files are at their paths in the image."""
        flags = self.flags._replace(mode=None)
        inherited_groups: dict[Rel, int] = {}
        for place, entry, fd in contents.walk():
            if not entry.is_dir or entry.st.st_mtime_ns != IMPLIED_NS:
                attrs = attributes(EntryRole.ARCHIVED, flags, _OWN.attributes(entry), None, entry.is_dir)
                existing = self.stage.lookup(place) if entry.is_dir else None
                xattrs = existing.xattrs(place) if existing and existing.is_dir else None
                yield Item(place, *attrs, (place, entry), None, fd, xattrs=xattrs)
            elif (existing := self.stage.lookup(place)) and existing.is_dir:
                attrs = _OWN.attributes(existing)
            elif len(place) <= len(self.target):
                yield (item := _new_directory(self.stage, flags, place))
                attrs = Attributes(item.uid, item.gid, item.mode, item.mtime_ns)
            else:
                attrs = attributes(EntryRole.IMPLIED, flags, _NO_ATTRIBUTES, None, is_dir=True)
                yield Item(place, *attrs._replace(gid=inherited_groups.get(place[:-1], 0)))
            if attrs.mode & stat.S_ISGID:
                inherited_groups[place] = attrs.gid


def _new_directory(
    stage: Stack,
    flags: CopyFlags,
    path: Rel,
    role: EntryRole = EntryRole.NEW_PARENT,
    source: Attributes = _NO_ATTRIBUTES,
) -> Item:
    """Create the item for a new directory. As with mkdir(2), it inherits a set-group-ID bit and its group."""
    attrs = attributes(role, flags, source, None, is_dir=True)
    ancestors = (stage.lookup(path[:depth]) for depth in range(len(path) - 1, 0, -1))
    parent = next(filter(None, ancestors), None)
    if parent is not None and parent.st.st_mode & stat.S_ISGID:
        attrs = attrs._replace(mode=attrs.mode | stat.S_ISGID, gid=attrs.gid if flags.owner else parent.st.st_gid)
    return Item(path, *attrs)


def _conflict(line: int, target: Rel, existing: StackEntry) -> StepFailed:
    what = "a directory" if existing.is_dir else "not a directory"
    return StepFailed(line, f'"/{"/".join(target)}" is {what} in the image')


@dataclass(frozen=True)
class _Match:
    """A file or directory that a source argument refers to."""

    name: str
    named: Rel
    """The path as written in the Dockerfile or found by the glob, with symlinks unresolved."""
    place: Rel
    """The path with symlinks resolved."""
    entry: StackEntry
    pivot: int
    """The number of leading path components that ``COPY --parents`` drops because they precede ``/./``."""


def _pivot(text: str) -> int:
    before, separator, _ = text.removeprefix("./").partition("/./")
    return len(split(before)) if separator else 0


class _SourceReader:
    """Finds the files to copy from one COPY source, and creates their layer entries."""

    def __init__(self, plan: CopyPlan, source: Source) -> None:
        self._action = plan.action
        self._stage = plan.stage
        self._stage_in = lru_cache(maxsize=1)(plan.stage.narrow)
        """Returns the stage's layers that contain a directory. It is cached, as consecutive files often share one."""
        self._flags = plan.flags
        self._base = plan.target
        self._warnings = plan.warnings
        self._source = source
        self._is_plain = plan.flags.owner is None and plan.flags.mode is None
        try:
            self._excluded = Ignore.from_flags(plan.action.exclude)
        except IgnoreError as err:
            raise StepFailed(plan.action.line, f"--exclude: {str(err).partition(': ')[2]}") from err

    def stream(self, group: int, match: _Match, file_target: Rel) -> Iterator[Item]:
        """Yield the layer entries for a matched source path. Hard links are preserved only within one ``group``."""
        if self._action.parents:
            items = self._with_parents(match)
        elif match.entry.is_dir:
            is_created = not self._action.target.endswith("/") and self._stage.lookup(self._base) is None
            # If the copy creates the target, a repository's root directory is copied like any other directory.
            role = EntryRole.COPIED if self._source.is_repository and is_created else EntryRole.TARGET
            items = self._directory(match, self._base, role)
        else:
            items = self._place(EntryRole.COPIED, file_target, match.place, match.entry)
        for item in items:
            yield item._replace(group=group) if group else item

    def find(self, text: str) -> Iterator[_Match]:
        """Find the files that a source argument refers to. A wildcard may match nothing, as in ``yarn.lock*``."""
        stack = self._source.stack
        pattern = resolve(split(text), lambda _: None)  # ".." is removed before any link is followed
        is_glob = any(map(wildcards.has_glob, pattern))
        if self._action.exclude and not pattern:
            self._check_links_in_root()
        for named in self._expand_glob(pattern) if is_glob else [pattern]:
            place = stack.resolve(named, follow_last=True)
            entry = stack.lookup(place)
            if entry is not None:
                match = _Match("".join(named[-1:]), named, place, entry, _pivot(text))
                if not (self._action.parents and self._is_excluded(self._excludable(match))):
                    yield match
            elif is_glob:
                self._warn(f'"{text}" matches the broken link "{"/".join(named)}"')
            else:
                raise StepFailed(self._action.line, f'"{text}" is not in {self._source.title}{self._hint(text)}')

    def _check_links_in_root(self) -> None:
        """Warn about broken symlinks in the source's root directory, which BuildKit follows if --exclude is used."""
        stack = self._source.stack
        for name in stack.listdir(()):
            if not self._is_excluded((name,)) and stack.lookup(stack.resolve((name,), follow_last=True)) is None:
                self._warn(f'--exclude does not exclude the broken link "{name}"')

    def _warn(self, reason: str) -> None:
        if not self._action.parents:  # with that flag, BuildKit uses the source only as a filter
            self._warnings.append(docker_warning(self._action.line, reason))

    def _is_excluded(self, path: Rel) -> bool:
        return bool(path) and self._excluded.excludes("/".join(path))

    def _excludable(self, match: _Match) -> Rel:
        """Return the path prefix to use when matching ``--exclude`` patterns.

        Patterns are normally relative to the copied directory. With ``--parents``, they include the parent directories.
        """
        return match.named[match.pivot :] if self._action.parents else ()

    def _hint(self, text: str) -> str:
        if self._source.title == "the build context" and (text.startswith("..") or "/.." in text):
            return ": paths outside the context cannot be copied"
        return " (or .dockerignore excludes it)" if self._source.title == "the build context" else ""

    def _expand_glob(self, pattern: Rel) -> Iterator[Rel]:
        stack = self._source.stack
        first_glob = next(at for at, name in enumerate(pattern) if wildcards.has_glob(name))
        directory = pattern[:first_glob]
        place = stack.resolve(directory, follow_last=True)
        if not all(map(_is_valid, pattern)):
            self._warn(f'"{"/".join(pattern)}" is not a valid pattern')
        elif place and stack.lookup(place) is None:
            self._warn(f'the directory of "{"/".join(pattern)}" is not in {self._source.title}')
        for found in self._glob(place, pattern[first_glob:], set()):
            yield (*directory, *found[len(place) :])

    def _glob(self, at: Rel, pattern: Sequence[str], seen: set[tuple[Rel, int]]) -> Iterator[Rel]:
        """Find the matches below ``at``, without following links. ``**`` spans directories only with --parents.

        Several ``**`` reach a path in exponentially many ways, so ``seen`` records the calls that were already made.
        """
        if (at, len(pattern)) in seen:
            return
        seen.add((at, len(pattern)))
        if not pattern:
            yield at
            return
        entry = self._source.stack.lookup(at)
        if entry is None or not entry.is_dir:
            return
        is_recursive = pattern[0] == "**" and self._action.parents
        if is_recursive:
            yield from self._glob(at, pattern[1:], seen)
        for name in self._source.stack.listdir(at):
            if is_recursive:
                yield from self._glob((*at, name), pattern, seen)
            elif wildcards.matches(pattern[0], name):
                yield from self._glob((*at, name), pattern[1:], seen)

    def _with_parents(self, match: _Match) -> Iterator[Item]:
        """Copy a matched path into the target directory, preserving its parent directories."""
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

    def _directory(self, match: _Match, base: Rel, part: EntryRole) -> Iterator[Item]:
        """Copy the contents of a directory to ``base``."""
        place = match.place
        yield from self._place(part, base, place, match.entry)
        new: Rel | None = base if base and self._stage.lookup(base) is None else None
        for role, rel, entry, fd in self._walk_included(match):
            target = (*base, *rel)
            if new is not None and target[: len(new)] != new:
                new = None
            if new is not None:  # the directory is new to the stage, so all below it is new: skip the lookups
                if not stat.S_ISSOCK(entry.st.st_mode):
                    yield self._item(role, target, (*place, *rel), entry, fd)
                continue
            yield from self._place(role, target, (*place, *rel), entry, fd)
            if entry.is_dir and self._stage.lookup(target) is None:
                new = target

    def _walk_included(self, match: _Match) -> Iterator[tuple[EntryRole, Rel, StackEntry, int]]:
        """Walk a matched directory. An excluded directory is kept only if ``!`` includes something below it."""
        above = self._excludable(match)
        skipped: list[tuple[Rel, StackEntry]] = []
        for place, entry, fd in self._source.stack.walk(match.place):
            rel = place[len(match.place) :]
            if self._action.exclude:
                skipped = [(path, parent) for path, parent in skipped if rel[: len(path)] == path]
                if self._is_excluded((*above, *rel)):
                    skipped.append((rel, entry))
                    continue
                yield from ((EntryRole.PARENT_DIRECTORY, path, parent, -1) for path, parent in skipped)
                skipped = []
            yield EntryRole.COPIED, rel, entry, fd

    def _place(self, part: EntryRole, target: Rel, place: Rel, entry: StackEntry, dir_fd: int = -1) -> Iterator[Item]:
        """Yield an item, unless it is a directory that exists and needs no change.

        Raises StepFailed if the stage has a file where a directory is needed, or the reverse.
        """
        if not target or stat.S_ISSOCK(entry.st.st_mode):
            return
        existing = self._stage_in(target[:-1]).lookup(target)
        if existing is not None and existing.is_dir != entry.is_dir:
            raise _conflict(self._action.line, target, existing)
        if existing is None or not existing.is_dir:
            yield self._item(part, target, place, entry, dir_fd)
            return
        current = _OWN.attributes(existing)
        attrs = attributes(part, self._flags, self._source.attributes(entry), current, is_dir=True)
        if attrs != current or part is EntryRole.COPIED:
            yield Item(target, *attrs, (place, entry), None, dir_fd, xattrs=existing.xattrs(target))

    def _item(self, part: EntryRole, target: Rel, place: Rel, entry: StackEntry, dir_fd: int = -1) -> Item:
        """Create the layer entry for a new file or directory, or for a file that replaces another file."""
        attrs = self._source.attributes(entry)
        if part is EntryRole.TARGET:
            return _new_directory(self._stage, self._flags, target, part, attrs)
        if part is not EntryRole.COPIED or not self._is_plain:  # else skip the call: a context may have a million files
            attrs = attributes(part, self._flags, attrs, None, entry.is_dir)
        return Item(target, *attrs, (place, entry), None, dir_fd)


def plan_directory(target: str, stage: Stack, flags: CopyFlags) -> list[Item]:
    """Return layer entries for the missing directories in the path ``target``. Raises UnsafeLayer."""
    place = stage.resolve(split(target), follow_last=True)
    items = []
    for depth in range(1, len(place) + 1):
        existing = stage.lookup(place[:depth])
        if existing is None:
            items.append(_new_directory(stage, flags, place[:depth]))
        elif not existing.is_dir:
            raise UnsafeLayer(f'"/{"/".join(place[:depth])}" is not a directory in the image')
    return items


def _is_valid(pattern: str) -> bool:
    """Whether BuildKit accepts a wildcard, which it reads both with ``filepath.Match`` and as in ``.dockerignore``."""
    try:
        wildcards.docker_expression(pattern)
    except PatternError:
        return False
    return not wildcards.is_malformed(pattern)
