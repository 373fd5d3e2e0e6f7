"""Execute the actions of a stage. Each action results in a layer, new or from the cache.

:mod:`.files` plans the files that an instruction adds, and the runner runs commands.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Protocol

from knarr.concurrency.tasks import in_thread
from knarr.containers import single_id
from knarr.cri_runtime.build.cache import BuildCache, Record
from knarr.cri_runtime.build.cache_miss import BELOW, FILE, TEXT, explain_miss
from knarr.cri_runtime.build.copy import Origin
from knarr.cri_runtime.build.diff import changes_of
from knarr.cri_runtime.build.errors import BuildError, StepFailed, docker_warning
from knarr.cri_runtime.build.files import Files
from knarr.cri_runtime.build.fingerprint import Fingerprint, Fingerprinter, fingerprint, fingerprint_of
from knarr.cri_runtime.build.items import Items, entries_of
from knarr.cri_runtime.build.meter import Count, metered
from knarr.cri_runtime.build.mounts import MountSource, RunMount
from knarr.cri_runtime.build.new_layer import Entries, NewLayer, new_layer
from knarr.cri_runtime.build.request import BuildRequest, BuildServices
from knarr.cri_runtime.build.runner import RunError, RunResult
from knarr.cri_runtime.build.ssh_agent import forward_agent
from knarr.cri_runtime.build.state import Action, CopyFiles, MakeDirectory, RunCommand
from knarr.cri_runtime.images.layers.stack import Stack, open_layers
from knarr.cri_runtime.images.layers.writer import WrittenLayer
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import Platform, chain_ids
from knarr.cri_runtime.linux.binfmt import can_run
from knarr.cri_runtime.pod.isolation import isolation
from knarr.linux.directories import remove_tree
from knarr.linux.privileges import PRIVILEGES
from knarr.trees.tree import Rel, Tree, split

_NO_RUN = "this runtime only serves images and cannot run commands: RUN needs python -m knarr.cri_runtime"
_FOREIGN_ARCHITECTURE = (
    "this node ({}) cannot run programs for {}: move RUN to a stage FROM --platform=$BUILDPLATFORM and COPY its "
    "output, or install a binfmt_misc emulator (Debian: qemu-user-static)"
)
_LAST_LINES = 10
_LAYER_VERSION = 4
"""A version tag in the cache keys.

Raise it whenever the builder starts to select different files, or to write different layers for the same files.
"""
_RECORDED_OWNERS = {"recording of owners": "2"}
"""An extra field in the cache key of a RUN step. It is added only on a node with a single user ID.

The field prevents the reuse of layers that knarr 0.8 or earlier has cached, because those layers may lack their file
owners.
"""
_FILE_DIGESTS_MAX = 2000


class Step(Protocol):
    """The instruction that is being executed."""

    @property
    def text(self) -> str:
        """The text of the Dockerfile instruction."""

    @property
    def place(self) -> str:
        """An identifier of the step's position in the Dockerfile, which stays the same between builds."""

    def report_status(self, status: str, text: str, **more: object) -> None:
        """Report a status of this step."""


class ActionExecutor:
    """Executes the actions of one stage. ``source(name, line)`` returns the chain ids of a stage or image."""

    def __init__(
        self,
        tools: BuildServices,
        request: BuildRequest,
        context: Tree,
        now: str,
        epoch: int | None,
        source: Callable[[str, int], Awaitable[Sequence[Digest]]],
    ) -> None:
        self._tools = tools
        self._store = tools.store
        self._request = request
        self._context = context
        self._now = now
        self._epoch = epoch
        self._source_chain = source
        now_ns = time.time_ns() if epoch is None else epoch * 10**9
        self._files = Files(tools, context, now_ns, self._open_source)

    async def perform(self, step: Step, action: Action, diff_ids: Sequence[Digest]) -> Record:
        """Execute an action on top of the layers ``diff_ids``, and return its entry in the build cache.

        The entry has a layer only if the action changed files. Raises BuildError, other ImageErrors, OSError.
        """
        match action:
            case RunCommand():
                return await self._run(step, action, diff_ids)
            case MakeDirectory():
                return await self._make_directory(step, action, diff_ids)
            case CopyFiles():
                return await self._copy(step, action, diff_ids)

    # --- directories and files

    async def _make_directory(self, step: Step, action: MakeDirectory, diff_ids: Sequence[Digest]) -> Record:
        with ExitStack() as opened:
            stage = self._open(opened, chain_ids(diff_ids))
            items = self._files.directory(action, stage, partial(step.report_status, "warning"))
            return Record(self._now) if items is None else await self._layer_of(step, items, diff_ids)

    async def _copy(self, step: Step, action: CopyFiles, diff_ids: Sequence[Digest]) -> Record:
        opened = ExitStack()
        try:
            stage = self._open(opened, chain_ids(diff_ids))
            warn = partial(step.report_status, "warning")
            plan = await self._files.plan_copy(opened, action, stage, warn, _progress_of(step, "unpacking the archive"))
            selection = self._key("selection", chain_ids(diff_ids), repr(action))
            source_key = await in_thread(self._source_key, selection, plan.origins)
            return await self._layer_of(step, plan.items(), diff_ids, action.linked, source_key)
        finally:
            await in_thread(opened.close)  # this removes unpacked archives and cloned repositories

    async def _open_source(self, opened: ExitStack, name: str, line: int) -> Stack:
        return self._open(opened, await self._source_chain(name, line))

    async def _layer_of(
        self, step: Step, items: Items, diff_ids: Sequence[Digest], linked: bool = False, source_key: str = ""
    ) -> Record:
        """Write a layer that contains ``items``, or reuse a cached layer.

        If ``linked`` is true (``COPY --link``), the cache key does not depend on the layers below.
        """
        chain = chain_ids(diff_ids)
        below = () if linked else chain
        entries = entries_of(items, _warnings_of(step))
        compute: Callable[[Count], Fingerprint] = partial(fingerprint, items, _FILE_DIGESTS_MAX)
        fingerprints = self._tools.cache.fingerprints
        is_known = bool(source_key) and source_key in fingerprints
        check_first = self._key("step", below, step.text)
        async with AsyncExitStack() as stack:

            async def write(entries: Entries) -> NewLayer:
                layer = await stack.enter_async_context(new_layer(self._store, diff_ids, self._epoch))
                await metered(partial(layer.write, entries), _progress_of(step, "copying files"))
                return layer

            layer = None
            # Unless a cached layer is likely, the files are hashed while they are copied, to avoid reading them twice.
            if not (self._request.use_cache and (is_known or check_first in fingerprints)):
                fingerprinter = Fingerprinter(_FILE_DIGESTS_MAX)
                layer = await write(fingerprinter.tee(entries))
                compute = lambda count: fingerprinter.result()  # noqa: E731
            files_digest, file_digests = await self._fingerprint(step, source_key, compute)
            key = self._key("files", below, files_digest)
            files = {f"{FILE}/{path}": digest for path, digest in file_digests.items()}
            record = self._lookup_cache(step, key, {BELOW: "".join(chain[-1:]), TEXT: step.text, **files})
            if not is_known:
                # A source that has changed usually has new content, but a fresh clone, for example, changes only times.
                # The next change is expected to be like this one. An untracked source may not have changed at all.
                fingerprints.mark(check_first, record is not None or not source_key)
            if record:
                if layer:
                    layer.discard()
                return record
            layer = layer or await write(entries)
        record = self._to_record(layer.written, diff_ids)
        await in_thread(self._tools.cache.put, key, record)
        return record

    async def _fingerprint[T](self, step: Step, source_key: str, compute: Callable[[Count], T]) -> T:
        """Return the checksum cached under ``source_key``, or compute it. An empty key bypasses the cache."""

        def remember(count: Count) -> T:
            return self._tools.cache.fingerprints.remember(source_key, partial(compute, count))

        return await metered(
            remember if source_key and self._request.use_cache else compute, _progress_of(step, "checking files")
        )

    def _source_key(self, selection: str, origins: Sequence[Origin]) -> str:
        """Return a cache key that changes whenever ``selection`` or a file of ``origins`` does. No file is read.

        The key is empty if changes to a source are not tracked, as with a download or an uncached build context.
        """
        parts = []
        for stack, place, name in origins:
            entry = stack.lookup(place)
            trees = [entry.tree] if entry and not entry.is_dir else stack.narrow(place).trees
            versions = [self._version_of(tree, place) for tree in trees]
            if None in versions:
                return ""
            parts.append(repr((place, name, versions)))
        return BuildCache.key(selection, parts)

    def _version_of(self, tree: Tree, place: Rel) -> str | None:
        if tree is self._context and (kept := self._tools.cached_context):
            return kept.version_of(place)
        return self._store.snapshots.version_of(tree.path)

    # --- commands

    async def _run(self, step: Step, action: RunCommand, diff_ids: Sequence[Digest]) -> Record:
        chain = chain_ids(diff_ids)
        network = self._network(action)
        async with AsyncExitStack() as used:
            mounts, marks, variables = await self._mounts(step, used, action)
            inputs = {
                "command": repr(action.argv) + action.script,
                "directory": action.working_dir,
                "user": action.user,
                **{f"variable {name}": value for name, value in action.environment.items()},
                **{f"mount {m.target or m.env}": mark for m, mark in zip(action.mounts, marks, strict=True)},
                **({} if network == "default" else {"network": network}),
                **(_RECORDED_OWNERS if PRIVILEGES.has_one_id else {}),
            }
            key = self._key("run", chain, sorted(inputs.items()))
            record = self._lookup_cache(step, key, {BELOW: "".join(chain[-1:]), TEXT: step.text, **inputs})
            if record is None:
                environment = {**action.proxies, **action.environment, **variables}
                hosts = tuple(self._request.hosts)
                shm_bytes = self._request.shm_bytes
                action = replace(action, network=network, environment=environment, hosts=hosts, shm_bytes=shm_bytes)
                record = await self._run_uncached(step, action, chain, diff_ids, mounts)
                await in_thread(self._tools.cache.put, key, record)
            for warning in record.warnings:
                step.report_status("warning", warning)
            return record

    def _network(self, action: RunCommand) -> str:
        network = action.network if action.network != "default" else self._request.network
        if network == "host" and self._request.network != "host":
            raise StepFailed(action.line, "--network=host is only for builds with --network host")
        return network

    async def _mounts(
        self, step: Step, used: AsyncExitStack, action: RunCommand
    ) -> tuple[list[MountSource], list[str], Mapping[str, str]]:
        """Prepare the mounts of a RUN command.

        Return the mounts, a string that represents each mount in the cache key, and extra environment variables.
        """
        bounds = []
        marks = []
        variables = {}
        for mount in action.mounts:
            if mount.kind == "secret":
                secret = self._secret(mount, action.line)
                marks.append(f"secret {mount.id}")  # never the content, which must not get into the cache
                if secret is not None and mount.env:
                    variables[mount.env] = secret.decode("utf-8", "surrogateescape")
                if secret is not None and mount.target:
                    owner = (mount.uid, mount.gid)
                    bounds.append(
                        MountSource(mount.target, readonly=True, content=secret, mode=mount.mode, owner=owner)
                    )
                continue
            if mount.kind == "ssh":
                marks.append(f"ssh {mount.id}")
                for bound in await self._agent(used, mount, action.line):
                    bounds.append(bound)
                    variables.setdefault("SSH_AUTH_SOCK", mount.target)
                continue
            if mount.kind == "bind":
                bound, mark = await self._bind(step, mount, action.line)
            elif mount.kind == "cache" and mount.from_:
                bound, mark = await self._seeded_cache(step, used, mount, action.line)
            elif mount.kind == "cache":
                directory = await used.enter_async_context(self._tools.cache_mounts.use(mount))
                bound = MountSource(mount.target, directory, readonly=mount.readonly)
                mark = f"cache {mount.id}"
            else:
                bound = MountSource(mount.target, readonly=mount.readonly, tmpfs_bytes=mount.size_bytes)
                mark = f"tmpfs {mount.size_bytes}"
            bounds.append(bound)
            marks.append(mark)
        return bounds, marks, variables

    async def _seeded_cache(
        self, step: Step, used: AsyncExitStack, mount: RunMount, line: int
    ) -> tuple[MountSource, str]:
        """Return the mount for a cache whose initial content comes from a stage or image.

        Changes made by commands are stored separately. Only one command at a time can use the cache, because overlays
        cannot share a writable directory.
        """
        bound, mark = await self._bind(step, mount, line)
        cache = replace(mount, id=f"{mount.id or mount.target}\0{mark}", sharing="locked")
        directory = await used.enter_async_context(self._tools.cache_mounts.use(cache))
        return replace(bound, kept=directory), f"cache {mount.id} {mark}"

    async def _agent(self, used: AsyncExitStack, mount: RunMount, line: int) -> list[MountSource]:
        """Forward the user's SSH agent, and return the mount for its socket.

        Return [] if an optional agent is missing.
        """
        agent = self._request.agents.get(mount.id)
        if agent is None:
            if mount.required:
                raise StepFailed(line, f'the ssh agent "{mount.id}" is required: pass it with --ssh {mount.id}')
            return []
        directory = self._scratch(used)
        socket = await used.enter_async_context(forward_agent(agent, directory, mount.mode, (mount.uid, mount.gid)))
        return [MountSource(mount.target, socket)]

    def _scratch(self, opened: ExitStack | AsyncExitStack) -> Path:
        """Create an empty directory, which is removed when ``opened`` closes."""
        directory = self._store.blobs.scratch()
        directory.mkdir(mode=0o700)
        opened.callback(remove_tree, directory)
        return directory

    def _secret(self, mount: RunMount, line: int) -> bytes | None:
        if mount.required and mount.id not in self._request.secrets:
            raise StepFailed(line, f'the secret "{mount.id}" is required: pass it with --secret id={mount.id},src=FILE')
        return self._request.secrets.get(mount.id)

    async def _bind(self, step: Step, mount: RunMount, line: int) -> tuple[MountSource, str]:
        """Prepare the mount of a path in the context, a stage or an image.

        For the build cache, a bind mount is identified by its content, and the seed of a cache mount by its chain id.
        """
        with ExitStack() as opened:
            chain: Sequence[Digest] = ()
            if mount.from_:
                chain = await self._source_chain(mount.from_, line)
                stack = self._open(opened, chain)
                layers = tuple(self._paths(chain))
            else:
                stack = Stack([self._context])
                layers = (self._context.path,)
            place = stack.resolve(split(mount.source), follow_last=True)
            if stack.lookup(place) is None and place:
                raise StepFailed(line, f'--mount: "{mount.source}" is not in {mount.from_ or "the build context"}')
            mark = f"{''.join(chain[-1:])} {mount.source}"
            if not mount.from_ or mount.kind == "bind":
                source_key = self._source_key("bind", [Origin(stack, place)])
                mark = await self._fingerprint(step, source_key, partial(fingerprint_of, stack, place))
            return MountSource(mount.target, layers=layers, inside="/".join(place), readonly=mount.readonly), mark

    async def _run_uncached(
        self,
        step: Step,
        action: RunCommand,
        chain: Sequence[Digest],
        diff_ids: Sequence[Digest],
        mounts: Sequence[MountSource],
    ) -> Record:
        """Run a command, and return a cache record of its changes. The record has no layer if nothing changed."""
        if self._tools.runner is None:
            raise StepFailed(action.line, _NO_RUN)
        lower = self._paths(chain)
        if not lower:
            raise StepFailed(action.line, "RUN in an empty image: there is nothing to run; COPY a program first")
        if action.architecture and not can_run(action.architecture):
            raise StepFailed(action.line, _FOREIGN_ARCHITECTURE.format(Platform.host(), action.architecture))
        last: list[str] = []
        warnings: list[str] = []

        def output(line: str, is_stderr: bool) -> None:
            last[:] = [*last[-_LAST_LINES + 1 :], line]
            step.report_status("output", line, is_stderr=is_stderr)

        if action.network == "default" and (missing := isolation().resolv_conf().missing):
            step.report_status("warning", missing)
        try:
            # The command's directory is removed before the layer is synced, so what is left in it is never flushed.
            async with (
                new_layer(self._store, diff_ids, self._epoch) as layer,
                self._tools.runner.run(action, lower, output, mounts) as result,
            ):
                if result.exit_code:
                    note = _note_on(last)
                    step.report_status("exited", note, command=action.argv, exit_code=result.exit_code)
                    failure = StepFailed(action.line, _exit_text(action, result.exit_code, last) + note)
                    await self._offer_debug_shell(step, result, failure)
                    raise failure
                for path in result.changed_network_files:
                    step.report_status("warning", docker_warning(action.line, f"{path} is read-only there"))
                targets = ["/etc/hosts", *(mount.target for mount in mounts)]  # it may be a link to the mount point
                changes = changes_of(result.upper, lower, targets, warn=warnings.append)
                await metered(
                    partial(layer.write_if_any, changes, donor=result.upper), _progress_of(step, "saving changes")
                )
        except RunError as err:
            raise StepFailed(action.line, f"cannot run {_format_command(action)}: {err}") from err
        return replace(self._to_record(layer.written, diff_ids), warnings=tuple(warnings))

    async def _offer_debug_shell(self, step: Step, result: RunResult, failure: StepFailed) -> None:
        """Offer a shell in the container of a failed command, if the request asks for one."""
        if self._request.on_error is None or result.shell is None:
            return
        step.report_status("failed", str(failure))
        try:
            await self._request.on_error(result.shell)
        except RunError as err:
            step.report_status("warning", f"cannot open a shell: {err}")

    # --- shared

    def _key(self, kind: str, chain: Sequence[Digest], inputs: object) -> str:
        epoch = [] if self._epoch is None else [self._epoch]  # it changes the times in the layer
        return BuildCache.key(_LAYER_VERSION, kind, chain[-1:], inputs, *epoch)

    def _to_record(self, layer: WrittenLayer | None, diff_ids: Sequence[Digest]) -> Record:
        if layer is None:
            return Record(self._now)
        return Record(self._now, layer.descriptor, layer.diff_id, chain_ids([*diff_ids, layer.diff_id])[-1])

    def _lookup_cache(self, step: Step, key: str, parts: Mapping[str, str]) -> Record | None:
        """Return the cached result of a step. On a cache miss, report the reason and return None."""
        before = self._tools.cache.note(step.place, _hash_inputs(parts))
        record = self._tools.cache.get(key) if self._request.use_cache else None
        if record is None or (record.layer is not None and record.layer.digest not in self._store.blobs):
            step.report_status("missed", explain_miss(before, _hash_inputs(parts), self._request.use_cache))
            return None
        self._tools.cache.touch(key)
        step.report_status("cached", "")
        return record

    def _paths(self, chain: Sequence[Digest]) -> list[Path]:
        """The directories of the layers, topmost first."""
        return [self._store.snapshots.path(chain_id) for chain_id in reversed(chain)]

    def _open(self, opened: ExitStack, chain: Sequence[Digest]) -> Stack:
        return opened.enter_context(open_layers(self._paths(chain)))


def _progress_of(step: Step, activity: str) -> Callable[[int], None]:
    """Return a callback that shows how many bytes a long file operation of a step has processed."""
    return lambda done_bytes: step.report_status("working", activity, current_bytes=done_bytes)


def _warnings_of(step: Step) -> Callable[[str], object]:
    """Return a callback with which a thread reports warnings about a step."""
    loop = asyncio.get_running_loop()
    return lambda text: loop.call_soon_threadsafe(step.report_status, "warning", text)


def _hash_inputs(parts: Mapping[str, str]) -> dict[str, str]:
    """Replace each input value with its digest for storage, because the values may be secret or long."""
    return {
        key: value if key == TEXT else Digest.of(value.encode("utf-8", "surrogateescape"))
        for key, value in parts.items()
    }


def _format_command(action: RunCommand) -> str:
    """Format a RUN command for display, using the command text (shell form) or the arguments (exec form)."""
    return f'"{action.argv[-1] if action.shell else " ".join(action.argv)}"'


def _note_on(last: Sequence[str]) -> str:
    """Return a note to append to the error of a failed command, or "" if there is nothing to add.

    There is a note if the ``last`` lines of output show that the command failed for lack of subordinate IDs.
    """
    return f"\nnote: {single_id.EXPLANATION}." if PRIVILEGES.has_one_id and single_id.has_id_failure(last) else ""


def _exit_text(action: RunCommand, code: int, last: Sequence[str]) -> str:
    output = "".join(f"\n    {line}" for line in last)
    return f"{_format_command(action)} exited with code {code}{'; last output:' if output else ''}{output}"


__all__ = ["ActionExecutor", "BuildError", "Step"]
