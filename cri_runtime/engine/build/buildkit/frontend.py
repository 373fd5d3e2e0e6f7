"""The equivalent of BuildKit's ``dockerfile.v0`` frontend: fetches the inputs of a build, then runs the builder."""

import json
import posixpath
import re
import tempfile
from collections.abc import AsyncIterable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, aclosing, closing
from functools import partial
from pathlib import Path
from typing import IO
from urllib.parse import urlsplit

from knarr.concurrency.tasks import gather, in_thread
from knarr.cri_runtime.build import parser
from knarr.cri_runtime.build.context.ignore import DOCKERIGNORE, Ignore
from knarr.cri_runtime.build.context_cache import FORMAT, CachedContext, ContextCache
from knarr.cri_runtime.build.errors import BuildError
from knarr.cri_runtime.build.inputs import EVERYTHING, BuildInputs
from knarr.cri_runtime.build.instructions import read
from knarr.cri_runtime.build.meter import metered
from knarr.cri_runtime.build.plan import plan_build
from knarr.cri_runtime.engine.build import builder
from knarr.cri_runtime.engine.build.buildkit import filesync, session
from knarr.cri_runtime.engine.build.buildkit.context_update import ContextUpdate
from knarr.cri_runtime.engine.build.buildkit.options import IMAGE
from knarr.cri_runtime.engine.build.buildkit.progress import Feed, InstructionProgress, Step, error_message
from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.errors import EngineError
from knarr.cri_runtime.images.oci.manifest import ImageConfig, Platform, parse_config
from knarr.cri_runtime.images.oci.reference import Reference, normalize
from knarr.formats.redaction import redact
from knarr.protos.buildkit import buildkit_pb2 as bk
from knarr.protos.knarr import images_pb2 as pb
from knarr.rpc.blocking_client import CallFailed
from knarr.storage.temporary import plain_temp_dir

_AT_LINE = re.compile(r"Dockerfile:(\d+): (.*)", re.DOTALL)
_UPLOADS = "buildkit-session"
"""The host name in the URL of an archive that the client reads from its stdin."""

Context = IO[bytes] | CachedContext
"""The files of a build: a tar archive, or a directory on the node."""


class DockerfileError(EngineError):
    """The build has failed at a line of the Dockerfile. Clients print the lines around it."""

    def __init__(self, message: str, start: pb.BuildStart, line: int) -> None:
        super().__init__(message)
        self.filename = start.dockerfile_path
        self.dockerfile = start.dockerfile
        self.line = line


class Frontend:
    """Runs one BuildKit build, by fetching its inputs from the client and passing them to the runtime's builder.

    The request ``start`` is modified in place. ``options`` are BuildKit's frontend options.
    """

    def __init__(
        self, engine: Engine, client: session.Session, feed: Feed, start: pb.BuildStart, options: Mapping[str, str]
    ) -> None:
        self._engine = engine
        self._client = client
        self._feed = feed
        self._start = start
        self._options = options
        self._cleanup = AsyncExitStack()
        self._open_files = self._cleanup.enter_context(ExitStack())
        self._bases: dict[str, ImageConfig] = {}
        self._contexts = {name.lower().removesuffix(":latest"): source for name, source in start.contexts.items()}
        start.contexts.clear()

    async def build(self, archive: AsyncIterable[bytes] | None = None) -> str:
        """Build the image and return its ID. ``archive`` is the context, unless the options specify one."""
        async with self._cleanup:
            steps = None
            try:
                tar = await self._maybe_context_archive(archive)
                ignore = await self._read_dockerfile(tar)
                context: Context | None = tar
                needs = await self._plan_inputs()
                if context is None and needs.paths:
                    context = await self._receive_directory(
                        "context", "[internal] load build context", needs.paths, ignore
                    )
                elif context is None and ignore is None:  # BuildKit refuses an invalid file even if no step needs it
                    await self._receive_ignore_file("context", f"[internal] load {DOCKERIGNORE}")
                await self._add_secrets(needs)
                steps = InstructionProgress(self._feed, needs.steps)
                return await self._run(self._start, context, steps)
            except (BuildError, CallFailed) as err:
                match = _AT_LINE.match(error_message(err))
                line, text = (int(match[1]), match[2]) if match else (0, error_message(err))
                if steps is not None:
                    text = redact(steps.exit_text or text)
                    steps.fail(line, text)
                if line:
                    raise DockerfileError(text, self._start, line) from err
                raise

    async def _run(
        self, start: pb.BuildStart, context: Context | None, steps: InstructionProgress | None = None
    ) -> str:
        result = ""
        kept = None
        if isinstance(context, CachedContext):
            start.kept_context = context.name
            kept, context = context, None
        async with aclosing(builder.build(self._engine, start, builder.chunks_of(context))) as messages:
            async for progress in messages:
                if kept:  # the builder has its own lock now, and may have to evict the context when it is done
                    kept.close()
                result = progress.result
                if steps is not None:
                    steps.show(progress)
        return result

    # --- files

    async def _maybe_context_archive(self, archive: AsyncIterable[bytes] | None) -> IO[bytes] | None:
        """Return the context as an uncompressed tar archive, or None if it is a client directory."""
        url = self._options.get("context", "")
        if archive is None and not url:
            return None
        with self._feed.step("[internal] load remote build context"):
            file = await (
                builder.spool_stream(self._engine, self._open_files, archive) if archive else self._fetch(url)
            )
            plain = builder.new_spool(self._engine, self._open_files)
            if (dockerfile := builder.maybe_dockerfile(file)) is not None:
                self._start.dockerfile = dockerfile
            else:
                await in_thread(filesync.decompress, file, plain)
            return plain

    async def _fetch(self, url: str) -> IO[bytes]:
        parts = urlsplit(url)
        if parts.netloc != _UPLOADS:
            return await builder.fetch(self._engine, self._open_files, url)
        method = "/moby.upload.v1.Upload/Pull"
        with self._client.stream(method, bk.Bytes, urlpath=[parts.path], urlhost=[_UPLOADS]) as stream:
            return await builder.spool_stream(
                self._engine, self._open_files, (message.data async for message in stream)
            )

    async def _read_dockerfile(self, context: IO[bytes] | None) -> Ignore | None:
        """Add the Dockerfile to the build request.

        Return the rules in ``<Dockerfile>.dockerignore``, if that exists.
        """
        if self._start.dockerfile:
            return None
        path = self._start.dockerfile_path
        directory, name = posixpath.split(path)
        paths = path, posixpath.join(directory, name.lower()) if name == "Dockerfile" else path, path + DOCKERIGNORE
        with self._feed.step(f"[internal] load build definition from {path}") as step:
            if context is None or "dockerfilekey" in self._options:
                context = await self._receive(self._options.get("dockerfilekey", "dockerfile"), step, paths)
            text, lowercase_text, ignore = await in_thread(filesync.read, context, *paths)
        if text is None and lowercase_text is None:
            raise BuildError(0, f"failed to read dockerfile: open {path}: no such file or directory")
        self._start.dockerfile = text or lowercase_text or b""
        return None if ignore is None else Ignore.read(ignore, paths[2])

    async def _receive_directory(self, name: str, title: str, paths: set[str], ignore: Ignore | None = None) -> Context:
        """Receive ``paths`` from a client directory. Without ``ignore``, the directory's .dockerignore applies."""
        if ignore is None:
            ignore = await self._receive_ignore_file(name, f"{title.partition('] ')[0]}] load {DOCKERIGNORE}")
        with self._feed.step(title) as step:
            only = [] if EVERYTHING in paths else sorted(paths)
            config = self._engine.runtime.config
            if config.get("build_context_format") == FORMAT:  # a runtime of another release gets an archive instead
                contexts = ContextCache(Path(config["build_contexts"]))
                return await self._update_context(contexts, name, step, only, ignore.patterns)
            return await self._receive(name, step, only, ignore.patterns)

    async def _receive_ignore_file(self, name: str, title: str) -> Ignore:
        with self._feed.step(title) as step:
            archive = await self._receive(name, step, [DOCKERIGNORE])
            return Ignore.read(filesync.read(archive, DOCKERIGNORE)[0] or b"")

    async def _update_context(
        self, contexts: ContextCache, name: str, step: Step, only: Sequence[str], without: Sequence[str]
    ) -> CachedContext:
        """Fetch the files that changed in a client directory since the last build, or all files with ``--no-cache``."""
        source = json.dumps([(await self._session_of(name)).shared_key, name])
        context = self._open_files.enter_context(closing(contexts.acquire(source, json.dumps([only, without]))))
        update = ContextUpdate(context, trusts_listing=not self._start.no_cache)
        with await self._receive(name, step, only, without, update.select) as changes:
            await metered(partial(update.apply, changes), partial(step.transfer, f"unpacking {name}:"))
        context.share()
        return context

    async def _receive(
        self,
        name: str,
        step: Step,
        only: Iterable[str],
        without: Iterable[str] = (),
        select: filesync.Select | None = None,
    ) -> IO[bytes]:
        spool = builder.new_spool(self._engine, self._open_files)
        report = partial(step.transfer, f"transferring {name}:")
        await filesync.receive(await self._session_of(name), name, spool, report, only, without, select)
        return spool

    async def _session_of(self, directory: str) -> session.Session:
        shared = self._options.get(f"local-sessionid:{directory}")  # it serves the directory to several builds
        return await session.find(shared) if shared else self._client

    # --- images, secrets and agents

    async def _plan_inputs(self) -> BuildInputs:
        """Plan the build for each platform, fetch the images that it uses, and return the client inputs it needs."""
        start = self._start
        needs = BuildInputs()
        dockerfile = parser.parse(start.dockerfile)
        instructions = read(dockerfile)
        args = dict(start.build_args)
        for text in start.platform.split(","):
            platform = Platform.parse(text) if text else Platform.host()
            plan = plan_build(instructions, args, start.target, platform, dockerfile.escape, self._contexts)
            platforms = {stage.base: stage.platform for stage in plan.stages}
            missing = [name for name in plan.images if name not in self._bases]
            await gather([self._ensure_image(name, platforms.get(name) or text) for name in missing])
            needs.add(plan, self._bases, args, dockerfile.escape)
        return needs

    async def _ensure_image(self, name: str, platform: str) -> None:
        """Make a base or source image available locally, by pulling it or by creating it from a named build context."""
        key = name.lower().removesuffix(":latest")
        source = self._contexts.get(key, IMAGE + name)
        image = (
            source.removeprefix(IMAGE) if source.startswith(IMAGE) else await self._create_context_image(key, source)
        )
        if key in self._contexts:
            self._start.contexts[key] = image
        request = pb.InspectRequest(image=image)
        if image.startswith("sha256:"):
            self._bases[name] = parse_config((await self._engine.images.Inspect(request)).config)
            return
        reference = normalize(image)
        with self._feed.step(f"[internal] load metadata for {reference}") as step:
            try:
                config = (await self._engine.images.Inspect(request)).config
            except CallFailed as err:
                if err.code != "NOT_FOUND":
                    raise
                request.image = await self._pull(reference, platform, step)
                config = (await self._engine.images.Inspect(request)).config
            if self._start.pull or platform:  # the builder may pull it again
                await self._maybe_login(reference.domain)
        self._bases[name] = parse_config(config)

    async def _pull(self, reference: Reference, platform: str, step: Step) -> str:
        """Pull a base image, and return its id."""
        request = pb.PullRequest(image=str(reference), platform=platform, is_base=True)
        image_id = ""
        if login := await self._maybe_login(reference.domain):
            request.auth.CopyFrom(login)
        try:
            async with aclosing(self._engine.images.Pull(request)) as messages:
                async for progress in messages:
                    step.blob(progress)
                    image_id = progress.result
        except CallFailed as err:
            raise BuildError(0, f"failed to resolve source metadata for {reference}: {err.details}") from err
        return image_id

    async def _maybe_login(self, registry: str) -> pb.Auth | None:
        """Return the credentials for a registry, and add them to the build request."""
        logins = self._start.logins
        if registry not in logins and (login := await self._client.maybe_login(registry)):
            logins[registry].CopyFrom(login)
        return logins.get(registry)

    async def _create_context_image(self, name: str, source: str) -> str:
        """Create a temporary image that holds the files of a named build context, and return the image ID."""
        title = f"[context {name}] load from client"
        archive: Context
        if source.startswith("local:"):
            archive = await self._receive_directory(source.removeprefix("local:"), title, {EVERYTHING})
        else:
            with self._feed.step(f"[context {name}] {source}"):
                archive = await self._fetch(source)
        tag = await self._cleanup.enter_async_context(builder.temporary_tag(self._engine))
        return await self._run(pb.BuildStart(dockerfile=b"FROM scratch\nCOPY . /\n", tags=[tag]), archive)

    async def _add_secrets(self, needs: BuildInputs) -> None:
        """Add the client's secrets and SSH agents to the build request.

        If a required secret or agent is missing, the builder reports the error later.
        """
        for name in needs.secrets:
            if (secret := await self._client.maybe_secret(name)) is not None:
                self._start.secrets[name] = secret
        for name in needs.agents:
            if await self._client.has_agent(name):
                directory = tempfile.TemporaryDirectory(prefix="knarr-ssh-", dir=plain_temp_dir())
                path = Path(self._cleanup.enter_context(directory), "agent")
                await self._cleanup.enter_async_context(self._client.agent(name, path))
                self._start.agents[name] = str(path)
