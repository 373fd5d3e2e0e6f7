"""Manage the processes that unpack layers in parallel. They exist only while images are transferred."""

import asyncio
import json
import os
import socket
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.unpack import Limits, Usage
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.processes.child import Child
from knarr.processes.subprocesses import stop, wait_for_exit
from knarr.streams.transport import send_nowait

_COUNT_MAX = 4
_EXIT_TIMEOUT_S = 5.0
"""How long a process may take to exit after it has closed its socket."""
_COMMAND = (sys.executable, "-P", "-X", "utf8", "-m", "knarr.cri_runtime.images.worker")

Below = Callable[[], Awaitable[None]]
"""An async callback that waits until the lower layers are unpacked."""


class WorkerLost(OSError):
    """A worker process exited while it was unpacking a layer."""


@dataclass(frozen=True)
class Job:
    """A layer to unpack into an empty directory."""

    blob: Path
    target: Path
    lowers: Callable[[], Sequence[Path]]
    """Returns the layers below, topmost first. Their paths are final only once they are unpacked."""
    limits: Limits
    on_read: Callable[[int], None]
    """Receives the number of bytes of the blob that the worker has read so far."""
    partial: Path | None = None
    """The file into which the blob is being downloaded, if the blob is not complete yet."""


class Workers:
    """A pool of processes, one per CPU but at most four. One event loop owns it."""

    def __init__(self) -> None:
        self.slots = asyncio.Semaphore(min(os.cpu_count() or 1, _COUNT_MAX))
        """A semaphore that limits the number of busy workers. Acquire it before reserving a worker."""
        self.download_slots = asyncio.Semaphore(_COUNT_MAX)
        """Like ``slots``, for workers that follow a download. A slow registry must not delay other layers."""
        self._idle: list[_Worker] = []
        self._users = 0

    @asynccontextmanager
    async def working(self) -> AsyncIterator[None]:
        """Enable the pool for the duration of the block. The workers are stopped when the last such block exits."""
        self._users += 1
        try:
            yield
        finally:
            self._users -= 1
            if not self._users:
                idle, self._idle = self._idle, []
                for worker in idle:
                    await worker.end()

    @property
    def open(self) -> bool:
        """Whether a :meth:`working` block is active."""
        return self._users > 0

    @asynccontextmanager
    async def one(self) -> AsyncIterator[_Worker]:
        """Reserve a worker process for the duration of the block. If the block raises, the process is killed."""
        worker = self._idle.pop() if self._idle else await _Worker.start()
        try:
            yield worker
        except BaseException:
            await worker.end()
            raise
        self._idle.append(worker)


class _Worker:
    """One process of the pool."""

    def __init__(self, process: Child, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._process = process
        self._reader = reader
        self._writer = writer

    @classmethod
    async def start(cls) -> _Worker:
        """Start a process. Raises OSError."""
        parent_socket, child_socket = socket.socketpair()
        with child_socket:
            process = Child([*_COMMAND, str(os.getpid())], stdin=child_socket)
        return cls(process, *await asyncio.open_connection(sock=parent_socket))

    async def end(self) -> None:
        """Kill the process. The caller must remove any partially unpacked layer."""
        self._writer.close()
        await stop(self._process)

    async def unpack(self, job: Job, below: Below) -> tuple[Usage, Digest]:
        """Unpack a layer. Return its disk usage and diff ID. Raises WorkerLost, and the errors of :func:`.unpack`."""
        paths = {"blob": str(job.blob), "target": str(job.target), "has_lowers": bool(job.lowers())}
        self._send({**paths, "partial": str(job.partial or ""), "limits": asdict(job.limits)})
        while True:
            response = await self._receive()
            if "read_bytes" in response:
                job.on_read(response["read_bytes"])
            elif "need" in response:
                await below()
                self._send({"lowers": [*map(str, job.lowers())]})
            else:
                break
        if "unsafe" in response:
            raise UnsafeLayer(response["unsafe"])
        if "errno" in response:
            raise OSError(response["errno"], response["text"], response["path"])
        return Usage(response["size_bytes"], response["inodes"], response["is_exact"]), Digest(response["diff_id"])

    async def _status(self) -> int:
        """The exit code of the process, or the negative number of the signal that killed it.

        Kill the process if it has closed its socket but does not exit.
        """
        try:
            async with asyncio.timeout(_EXIT_TIMEOUT_S):
                return await wait_for_exit(self._process)
        except TimeoutError:
            await self.end()
            return await wait_for_exit(self._process)

    def _send(self, message: dict[str, Any]) -> None:
        send_nowait(self._writer, json.dumps(message).encode() + b"\n")

    async def _receive(self) -> dict[str, Any]:
        try:
            line = await self._reader.readline()
        except ConnectionError:
            line = b""
        if not line:
            status = await self._status()
            raise WorkerLost(f"the process that unpacked the layer was killed (status {status}); memory may be low")
        response: dict[str, Any] = json.loads(line)
        return response
