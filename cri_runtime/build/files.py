"""Collect the files that COPY, ADD and WORKDIR add to a stage: download, unpack, and plan them as items.

:mod:`.copy` selects the files of a COPY, and :mod:`.attributes` decides their owners, modes and times.
"""

import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import reduce
from pathlib import Path

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.build import copy
from knarr.cri_runtime.build.archives import unpack_archive
from knarr.cri_runtime.build.attributes import CopyFlags
from knarr.cri_runtime.build.download import is_url
from knarr.cri_runtime.build.errors import StepFailed
from knarr.cri_runtime.build.git import Repository, clone, parse_repository
from knarr.cri_runtime.build.items import Items, items_from_list
from knarr.cri_runtime.build.request import BuildServices
from knarr.cri_runtime.build.state import CopyFiles, MakeDirectory
from knarr.cri_runtime.images.layers.tree import Rel, Stack, Tree, split
from knarr.linux.trees import remove_tree

_URL_MODE = 0o600
_FILE_BYTES_MAX = 4 << 20


class Files:
    """Plans the files that instructions add to a stage."""

    def __init__(
        self,
        tools: BuildServices,
        context: Tree,
        now_ns: int,
        source: Callable[[ExitStack, str, int], Awaitable[Stack]],
    ) -> None:
        """``source(opened, name, line)`` returns the files of a stage or image, valid until ``opened`` closes."""
        self._tools = tools
        self._context = context
        self._now_ns = now_ns
        self._source_of = source

    def directory(self, action: MakeDirectory, stage: Stack) -> Items | None:
        """The directories that a WORKDIR must create; None if they exist. Raises StepFailed, UnsafeLayer."""
        owner = resolve_owner(action.owner, stage, action.line)
        items = copy.plan_directory(action.path, stage, CopyFlags(owner, None, self._now_ns))
        return items_from_list(items, stage) if items else None

    async def plan_copy(self, opened: ExitStack, action: CopyFiles, stage: Stack) -> Items:
        """The items of a COPY or ADD. They can be read until ``opened`` closes.

        Raises BuildError, other ImageErrors, OSError.
        """
        flags = CopyFlags(resolve_owner(action.owner, stage, action.line), action.mode, self._now_ns)
        if action.linked:
            stage = Stack(())
        repositories = [parsed for s in action.sources if action.extract and (parsed := parse_repository(s))]
        urls = [s for s in action.sources if action.extract and is_url(s) and not parse_repository(s)]
        local = tuple(s for s in action.sources if not (action.extract and (is_url(s) or parse_repository(s))))
        parts: list[Items] = []
        if local or action.documents:
            if action.checksum:
                raise StepFailed(action.line, "--checksum is for URLs and git repositories, not for files")
            source = await self._source(opened, action)
            unpacks = action.extract and action.unpack is not False
            parts += await self._local(opened, replace(action, sources=local), source, stage, flags, unpacks)
        for url in urls:
            parts += await self._url(opened, action, url, stage, flags)
        parts += [await self._repository(opened, action, repository, stage, flags) for repository in repositories]
        return reduce(Items.and_then, parts)

    async def _source(self, opened: ExitStack, action: CopyFiles) -> copy.Source:
        if not action.from_:
            return copy.Source(Stack([self._context]), "the build context", keeps_owner=False)
        stack = await self._source_of(opened, action.from_, action.line)
        return copy.Source(stack, f"--from={action.from_}", keeps_owner=True)

    async def _local(
        self, opened: ExitStack, action: CopyFiles, source: copy.Source, stage: Stack, flags: CopyFlags, unpacks: bool
    ) -> list[Items]:
        """The items of files in the context or an image. ``unpacks``: unpack the archives among them."""
        unpacked: dict[Rel, Items] = {}
        if unpacks:
            unpacked = await in_thread(self._archives, opened, action, source, stage, flags)
        return [await in_thread(copy.plan_copy, action, source, stage, flags, unpacked), *unpacked.values()]

    def _archives(
        self, opened: ExitStack, action: CopyFiles, source: copy.Source, stage: Stack, flags: CopyFlags
    ) -> dict[Rel, Items]:
        target = stage.resolve(split(action.target), follow_last=True)
        unpacked: dict[Rel, Items] = {}
        for place, item in copy.named_files(action, source, stage).items():
            if item.kind == "file":
                scratch = self._tools.store.blobs.scratch()
                inside = unpack_archive(item, scratch, opened, stage, target)
                if inside is not None:
                    plain = flags._replace(mode=None)
                    unpacked[place] = copy.plan_archive(Stack([inside]), stage, target, plain)
        return unpacked

    async def _url(self, opened: ExitStack, action: CopyFiles, url: str, stage: Stack, flags: CopyFlags) -> list[Items]:
        """The items of ADD with a URL: a file named as in the URL, or with ``--unpack`` the contents of an archive."""
        downloaded = await self._tools.download(url, action.checksum)
        name = "" if "/" in downloaded.name or downloaded.name in (".", "..") else downloaded.name
        if not name and action.target.endswith("/"):
            raise StepFailed(action.line, f"{url} has no file name: specify one in the destination")
        directory = self._scratch(opened)
        os.link(self._tools.store.blobs.path(downloaded.digest), directory / (name or "file"))
        single = replace(action, sources=("*",), documents=(), exclude=())  # the directory has only this file
        time_ns = downloaded.mtime_s * 10**9 or self._now_ns
        source = replace(self._downloaded_source(opened, directory, url), mode=_URL_MODE, mtime_ns=time_ns)
        return await self._local(opened, single, source, stage, flags, unpacks=bool(action.unpack))

    async def _repository(
        self, opened: ExitStack, action: CopyFiles, repository: Repository, stage: Stack, flags: CopyFlags
    ) -> Items:
        """The items of ADD with a git repository. Files get the time of the commit, and the target is a directory."""
        directory = self._scratch(opened)
        requested = replace(
            repository,
            checksum=action.checksum or repository.checksum,
            keep_git=action.keep_git_dir or repository.keep_git,
        )
        time_s = await clone(requested, directory)
        copy_all = replace(
            action, sources=(f"/{repository.subdirectory}",), documents=(), target=action.target.rstrip("/") + "/"
        )
        source = replace(self._downloaded_source(opened, directory, repository.url), mtime_ns=time_s * 10**9)
        return await in_thread(copy.plan_copy, copy_all, source, stage, flags)

    def _downloaded_source(self, opened: ExitStack, directory: Path, title: str) -> copy.Source:
        """The files that were downloaded into ``directory``, as a source."""
        return copy.Source(Stack([opened.enter_context(Tree(directory))]), title, keeps_owner=False)

    def _scratch(self, opened: ExitStack) -> Path:
        """Create an empty directory, which is removed when ``opened`` closes."""
        directory = self._tools.store.blobs.scratch()
        directory.mkdir(mode=0o700)
        opened.callback(remove_tree, directory)
        return directory


def resolve_owner(text: str, stage: Stack, line: int) -> tuple[int, int] | None:
    """Convert ``user[:group]`` to numbers; None for an empty text.

    Without a group, a user name gets the user's own group, and a user number gets the group of the same number.

    Raises StepFailed for a name that the stage does not have.
    """
    if not text:
        return None
    user, colon, group = text.partition(":")
    uid, gid = _lookup_ids(user, "user", "etc/passwd", stage, line)
    return uid, _lookup_ids(group, "group", "etc/group", stage, line)[0] if colon and group else gid


def _lookup_ids(name: str, what: str, file: str, stage: Stack, line: int) -> tuple[int, int]:
    """The ids of a user and of its group. For a group, only the first id is meaningful."""
    if name.isdecimal():
        return int(name), int(name)
    for fields in _rows(stage, file):
        if fields[0] == name and len(fields) > 2 and fields[2].isdecimal():
            return int(fields[2]), int(fields[3]) if fields[3:] and fields[3].isdecimal() else int(fields[2])
    raise StepFailed(line, f'the image has no {what} "{name}" in /{file}; use a numeric id')


def _rows(stage: Stack, path: str) -> Iterator[list[str]]:
    place = stage.resolve(split(path), follow_last=True)
    entry = stage.lookup(place)
    if entry is None or entry.is_dir:
        return
    with open(entry.tree.open(place), "rb") as file:  # noqa: PTH123 (a descriptor)
        for row in file.read(_FILE_BYTES_MAX).decode("utf-8", "replace").splitlines():
            yield row.split(":")
