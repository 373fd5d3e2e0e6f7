"""Connects the user's terminal to a process in a pod, for exec and attach."""

import asyncio
import sys
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING, BinaryIO

import grpc

from knarr.concurrency.tasks import background
from knarr.control.client import Client
from knarr.ctl.lib.console.terminal import raw_terminal, read_input, window_sizes, write_all
from knarr.ctl.lib.errors import CtlError
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import stream_pb2 as stream

if TYPE_CHECKING:
    from knarr.protos.calls_pb2 import StreamCall

RUNNING_DEADLINE_S = 60.0
STDIN, STDOUT, STDERR = 0, 1, 2
CHUNK_BYTES = 256 << 10
CALL_ENDED = (grpc.aio.AioRpcError, asyncio.InvalidStateError)
"""The errors from writing to a call that has ended. Writers ignore them, because the reader reports the outcome."""


async def exec_in(client: Client, pod: core.Pod, container: str, command: list[str], stdin: bool, tty: bool) -> int:
    """Run ``command`` in a container, connected to ctl's standard streams, and return its exit code.

    Raises ApiError, or CtlError if the command could not be run.
    """
    start = stream.ExecStart(
        target=_target(pod, container), command=command, stdin=stdin, stdout=True, stderr=not tty, tty=tty
    )
    return await _run_session(client, client.exec(), stream.ExecRequest, stream.ExecRequest(start=start), stdin, tty)


async def exec_with_files(
    client: Client, pod: core.Pod, container: str, command: list[str], source: BinaryIO | None, sink: BinaryIO
) -> tuple[int, str]:
    """Run ``command`` in a container, with ``source`` as its stdin and ``sink`` as its stdout.

    Return its exit code and its stderr output. Raises ApiError or CtlError.
    """
    start = stream.ExecStart(
        target=_target(pod, container), command=command, stdin=source is not None, stdout=True, stderr=True
    )
    call = client.exec()
    stderr = bytearray()

    async def send(file: BinaryIO) -> None:
        with suppress(*CALL_ENDED):
            while chunk := file.read(CHUNK_BYTES):
                await call.write(stream.ExecRequest(stdin=chunk))
            await call.write(stream.ExecRequest(stdin_closed=True))

    try:
        await call.write(stream.ExecRequest(start=start))
        senders = [send(source)] if source else []
        async with background(*senders):
            async for message in call:
                match message.WhichOneof("message"):
                    case "stdout":
                        sink.write(message.stdout)
                    case "stderr":
                        stderr += message.stderr
                    case "exit":
                        return _exit_code(message.exit), stderr.decode(errors="replace")
    except grpc.aio.AioRpcError as err:
        raise client.api_error(err) from err
    finally:
        call.cancel()
    raise CtlError("the stream closed before the command exited")


async def attach_to(client: Client, pod: core.Pod, container: str, stdin: bool, tty: bool, stays: bool = False) -> int:
    """Attach to a container's main process, and return its exit code. Raises ApiError or CtlError.

    If the container keeps its stdin open, EOF on ctl's input detaches with code 0, unless ``stays`` is set.
    """
    start = stream.AttachStart(target=_target(pod, container), stdin=stdin, stdout=True, stderr=not tty, tty=tty)
    return await _run_session(
        client, client.attach(), stream.AttachRequest, stream.AttachRequest(start=start), stdin, tty, stays
    )


def _target(pod: core.Pod, container: str) -> stream.ContainerRef:
    return stream.ContainerRef(namespace=pod.metadata.namespace, pod=pod.metadata.name, container=container)


async def _run_session(
    client: Client,
    call: StreamCall[stream.StreamResponse],
    request: type[stream.ExecRequest] | type[stream.AttachRequest],
    first: stream.ExecRequest | stream.AttachRequest,
    stdin: bool,
    tty: bool,
    stays: bool = False,
) -> int:
    sys.stdout.flush()
    try:
        await call.write(first)
        with raw_terminal(STDIN if tty and stdin else -1):
            return await _until_exit(call, request, stdin, tty, stays)
    except grpc.aio.AioRpcError as err:
        raise client.api_error(err) from err
    except asyncio.InvalidStateError:  # the call ended during a write: its status has the reason
        raise CtlError(f"the stream ended: {await call.details()}") from None


async def _until_exit(
    call: StreamCall[stream.StreamResponse],
    request: type[stream.ExecRequest] | type[stream.AttachRequest],
    stdin: bool,
    tty: bool,
    stays: bool,
) -> int:
    senders = [_send_input(call, request, stays)] if stdin else []
    if tty:
        senders.append(_send_sizes(call, request))
    try:
        async with background(*senders):
            async for message in call:
                match message.WhichOneof("message"):
                    case "stdout":
                        write_all(STDOUT, message.stdout)
                    case "stderr":
                        write_all(STDERR, message.stderr)
                    case "exit":
                        return _exit_code(message.exit)
    finally:
        call.cancel()
    raise CtlError("the stream closed before the command exited")


def _exit_code(status: stream.Exit) -> int:
    if status.message:
        raise CtlError(status.message)
    return int(status.code)


async def _send_input(
    call: StreamCall[stream.StreamResponse],
    request: type[stream.ExecRequest] | type[stream.AttachRequest],
    stays: bool,
) -> None:
    with suppress(*CALL_ENDED):
        async for chunk in read_input(STDIN):
            await call.write(request(stdin=chunk))
        if not stays:
            await call.write(request(stdin_closed=True))


async def _send_sizes(
    call: StreamCall[stream.StreamResponse], request: type[stream.ExecRequest] | type[stream.AttachRequest]
) -> None:
    with suppress(*CALL_ENDED):
        async for size in window_sizes(STDOUT):
            await call.write(request(resize=stream.TerminalSize(width=size.width, height=size.height)))


async def wait_until_running(client: Client, pod: core.Pod) -> core.Pod:
    """Return the pod once it is running or has finished. Raises CtlError after the deadline."""
    fields = f"metadata.name={pod.metadata.name}"
    watch = client.watch(core.Pod, pod.metadata.namespace, field_selector=fields)
    try:
        async with asyncio.timeout(RUNNING_DEADLINE_S), aclosing(watch) as events:
            async for event in events:
                if event.type != "BOOKMARK" and event.object.status.phase in ("Running", "Succeeded", "Failed"):
                    return event.object
    except TimeoutError:
        pass
    raise CtlError(f"timed out waiting for pod {pod.metadata.name} to run: see 'ctl describe pod {pod.metadata.name}'")
