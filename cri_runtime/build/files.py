"""Collect the files that COPY, ADD and WORKDIR add to a stage: download, unpack, and plan them as items.

:mod:`.copy` selects the files of a COPY, and :mod:`.attributes` decides their owners, modes and times.
"""

import os
import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

from knarr.cri_runtime.build import copy
from knarr.cri_runtime.build.archives import OpenFile, unpack_archive
from knarr.cri_runtime.build.attributes import CopyFlags
from knarr.cri_runtime.build.download import is_url
from knarr.cri_runtime.build.errors import StepFailed, docker_warning
from knarr.cri_runtime.build.git import Repository, clone, parse_repository
from knarr.cri_runtime.build.items import Items, items_from_list
from knarr.cri_runtime.build.meter import Count, metered
from knarr.cri_runtime.build.request import BuildServices
from knarr.cri_runtime.build.state import CopyFiles, MakeDirectory
from knarr.cri_runtime.images.layers.stack import Stack
from knarr.formats.units import is_number
from knarr.linux.directories import remove_tree
from knarr.trees.tree import Rel, Tree, split

_URL_MODE = 0o600
_FILE_BYTES_MAX = 4 << 20
_ID_MAX = (1 << 32) - 2

Warn = Callable[[str], None]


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

    def directory(self, action: MakeDirectory, stage: Stack, warn: Warn) -> Items | None:
        """Return the directories that WORKDIR must create, or None if all exist. Raises StepFailed, UnsafeLayer."""
        owner = resolve_owner(action.owner, stage, action.line, warn)
        items = copy.plan_directory(action.path, stage, CopyFlags(owner, None, self._now_ns))
        return items_from_list(items, stage) if items else None

    async def plan_copy(
        self, opened: ExitStack, action: CopyFiles, stage: Stack, warn: Warn, on_unpacked: Callable[[int], None]
    ) -> copy.CopyPlan:
        """Plan a COPY or ADD. The source files stay readable until ``opened`` closes.

        ``on_unpacked`` receives the progress of unpacking an archive, in bytes.
        Raises BuildError, other ImageErrors, OSError.
        """
        flags = CopyFlags(resolve_owner(action.owner, stage, action.line, warn), action.mode, self._now_ns)
        plan = copy.CopyPlan(action, Stack(()) if action.linked else stage, flags)
        source = await self._source(opened, action)

        async def add(text: str, files: copy.Source, unpacks: bool) -> None:
            def work(count: Count) -> None:
                plan.add(text, files, partial(self._unpack, opened, plan.stage, count) if unpacks else None)

            await metered(work, on_unpacked)

        for text in action.sources:
            if action.extract and (repository := parse_repository(text)):
                cloned = await self._clone(opened, action, repository)
                await add(f"/{repository.subdirectory}", cloned, unpacks=False)
            elif is_url(text):
                if not action.extract:
                    raise StepFailed(action.line, "COPY cannot download a URL: use ADD")
                downloaded = await self._download(opened, action, text)
                await add("*", downloaded, unpacks=bool(action.unpack))
            elif action.checksum:
                raise StepFailed(action.line, "--checksum is for URLs and git repositories, not for files")
            else:
                await add(text, source, unpacks=action.extract and action.unpack is not False)
        for document in action.documents:
            plan.add_document(document)
        for warning in plan.warnings:
            warn(warning)
        return plan

    async def _source(self, opened: ExitStack, action: CopyFiles) -> copy.Source:
        if not action.from_:
            return copy.Source(Stack([self._context]), "the build context", keeps_owner=False)
        stack = await self._source_of(opened, action.from_, action.line)
        return copy.Source(stack, f"--from={action.from_}", keeps_owner=True)

    def _unpack(self, opened: ExitStack, stage: Stack, count: Count, file: OpenFile, target: Rel) -> Stack | None:
        contents = unpack_archive(file, self._tools.store.blobs.scratch(), opened, stage, target, count)
        return None if contents is None else Stack([contents])

    async def _download(self, opened: ExitStack, action: CopyFiles, url: str) -> copy.Source:
        """Download a URL into an empty directory, taking the file name from the URL."""
        downloaded = await self._tools.download(url, action.checksum)
        name = "" if "/" in downloaded.name or downloaded.name in (".", "..") else downloaded.name
        directory = self._scratch(opened)
        os.link(self._tools.store.blobs.path(downloaded.digest), directory / (name or "__unnamed__"))
        time_ns = downloaded.mtime_s * 10**9
        return replace(self._downloaded_source(opened, directory, url), mode=_URL_MODE, mtime_ns=time_ns)

    async def _clone(self, opened: ExitStack, action: CopyFiles, repository: Repository) -> copy.Source:
        """Clone a git repository. Its files get the time of the commit."""
        directory = self._scratch(opened) / "repository"
        directory.mkdir()
        directory.chmod(0o755)
        requested = replace(
            repository,
            checksum=action.checksum or repository.checksum,
            keep_git=action.keep_git_dir or repository.keep_git,
        )
        time_s = await clone(requested, directory)
        source = self._downloaded_source(opened, directory, repository.url)
        return replace(source, mtime_ns=time_s * 10**9, is_repository=True)

    def _downloaded_source(self, opened: ExitStack, directory: Path, title: str) -> copy.Source:
        return copy.Source(Stack([opened.enter_context(Tree(directory))]), title, keeps_owner=False)

    def _scratch(self, opened: ExitStack) -> Path:
        """Create an empty directory, which is removed when ``opened`` closes."""
        directory = self._tools.store.blobs.scratch()
        directory.mkdir(mode=0o700)
        opened.callback(remove_tree, directory)
        return directory


def resolve_owner(text: str, stage: Stack, line: int, warn: Warn) -> tuple[int, int] | None:
    """Convert ``user[:group]`` to numbers, or return None if the text is empty.

    Without a group, a user name gets the user's own group, and a user number gets the group of the same number. As in
    BuildKit, an unknown user is root, an unknown group is ignored, and an empty name is root.
    """
    if not text:
        return None
    user, colon, group = text.partition(":")
    user_ids = _lookup_ids(user, "etc/passwd", stage)
    group_ids = _lookup_ids(group, "etc/group", stage)
    uid, gid = user_ids or (0, 0)
    if colon and group_ids:
        gid = group_ids[0]
    if user_ids is None or group_ids is None:
        missing = f'user "{user}" in /etc/passwd' if user_ids is None else f'group "{group}" in /etc/group'
        if stage.trees:
            warn(f"Dockerfile:{line}: the image has no {missing}, so the files belong to {uid}:{gid}")
        else:
            warn(docker_warning(line, f"an empty image has no {missing}; use a numeric ID"))
    return uid, gid


def _lookup_ids(name: str, file: str, stage: Stack) -> tuple[int, int] | None:
    """Resolve a user name to (UID, GID), or a group name to a pair that starts with the GID.

    Numeric IDs, "root" and the empty name (which means root) need no entry in ``file``. For any other name, return None
    if the file has no entry.
    """
    if name in ("", "root"):
        return 0, 0
    if re.fullmatch("[0-9]{1,10}", name) and int(name) <= _ID_MAX:
        return int(name), int(name)
    for fields in _rows(stage, file):
        if fields[0] == name and len(fields) > 2 and is_number(fields[2], _ID_MAX):
            return int(fields[2]), int(fields[3]) if fields[3:] and is_number(fields[3], _ID_MAX) else int(fields[2])
    return None


def _rows(stage: Stack, path: str) -> Iterator[list[str]]:
    place = stage.resolve(split(path), follow_last=True)
    entry = stage.lookup(place)
    if entry is None or entry.is_dir:
        return
    with open(entry.tree.open(place), "rb") as file:  # noqa: PTH123 (a descriptor)
        for row in file.read(_FILE_BYTES_MAX).decode("utf-8", "replace").splitlines():
            yield row.split(":")
