"""Docker's classic builder: runs the runtime's builder and formats its output as Docker does.

Clients parse this output: "Step 1/3 : ", "Successfully built ID", and the error of a command with its exit code.
"""

from collections.abc import AsyncIterable, Iterator, Sequence
from contextlib import ExitStack, aclosing

from knarr.containers.docker_responses import JsonMessage
from knarr.cri_runtime.engine.build import builder
from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.errors import EngineError
from knarr.cri_runtime.engine.images.names import publish_tags
from knarr.cri_runtime.images.docker_format import familiar
from knarr.formats.units import human_size
from knarr.protos.knarr import images_pb2 as pb
from knarr.rpc.blocking_client import CallFailed

_RED = "\x1b[91m"
_PLAIN = "\x1b[0m"


class CommandFailed(EngineError):
    """A RUN command failed. ``docker build`` exits with the command's exit code."""

    def __init__(self, exited: pb.Progress) -> None:
        command = " ".join(exited.command)
        super().__init__(f"The command '{command}' returned a non-zero code: {exited.exit_code}{exited.text}")
        self.exit_code = exited.exit_code


async def build(
    engine: Engine,
    start: pb.BuildStart,
    remote: str,
    context: AsyncIterable[bytes],
    warnings: Sequence[str],
    quiet: bool,
    send: builder.Send,
) -> None:
    """Build from ``remote``, or else from ``context``. The output starts with ``warnings``.

    A ``quiet`` build sends only the image's id, or everything if it fails. Raises EngineError, CallFailed, ImageError.
    """
    pending: list[JsonMessage] = [{"stream": f"[Warning] {text}\n"} for text in warnings]
    latest = ""
    exited = None
    with ExitStack() as stack:
        if remote:
            file = await builder.fetch(engine, stack, remote)
            start.dockerfile = builder.maybe_dockerfile(file) or b""
            context = builder.chunks_of(None if start.dockerfile else file)
        start.hide_ignored = True
        try:
            async with aclosing(builder.build(engine, start, context)) as messages:
                async for progress in messages:
                    latest = progress.id if progress.status == "running" else latest
                    exited = exited or (progress if progress.status == "exited" else None)
                    pending += ({"stream": text} for text in _texts(progress, latest))
                    while pending and not quiet:
                        await send(pending.pop(0))
        except CallFailed as err:
            for line in pending:
                await send(line)
            if exited:
                raise CommandFailed(exited) from err
            raise
    await publish_tags(engine, progress.result, list(start.tags))
    if quiet:
        return await send({"stream": f"{progress.result}\n"})
    await send({"aux": {"ID": progress.result}})
    await send({"stream": f"Successfully built {progress.result.partition(':')[2][:12]}\n"})
    for tag in start.tags:
        await send({"stream": f"Successfully tagged {familiar(tag)}\n"})


def _texts(progress: pb.Progress, latest: str) -> Iterator[str]:
    """Format a progress message as the classic Docker builder would print it."""
    # Stages run in parallel, so output from an earlier step is labeled with its step number.
    mark = "" if progress.id == latest else f"[{progress.id}] "
    match progress.status:
        case "running":
            yield f"Step {progress.id} : {progress.text}\n"
        case "cached":
            yield f"{mark} ---> Using cache\n"
        case "working":
            yield f"{mark} ---> {progress.text.capitalize()}: {human_size(progress.current_bytes)}\n"
        case "output":
            yield f"{_RED}{mark}{progress.text}\n{_PLAIN}" if progress.is_stderr else f"{mark}{progress.text}\n"
        case "warning":
            yield f"[Warning] {progress.text}\n"
