"""Streams the progress of a transfer or build to clients, which may be slower than the operation."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import closing

import grpc

from knarr.concurrency.tasks import TaskSet
from knarr.protos.knarr import images_pb2 as pb

Offer = Callable[[pb.Progress], None]


class _CoalescingQueue:
    """A queue that keeps every line of text, but only the newest byte count for each blob and status."""

    def __init__(self) -> None:
        self._waiting: dict[tuple[str, str, int], pb.Progress] = {}
        self._changed = asyncio.Event()
        self._closed = False
        self._lines = 0

    def offer(self, progress: pb.Progress) -> None:
        """Add a message."""
        is_line = bool(progress.text) or progress.status == "output"
        self._lines += is_line
        key = progress.id, progress.status, self._lines if is_line else 0
        self._waiting.pop(key, None)  # so that the messages stay in the order in which they were offered
        self._waiting[key] = progress
        self._changed.set()

    def close(self) -> None:
        """End the iteration after the pending messages."""
        self._closed = True
        self._changed.set()

    async def __aiter__(self) -> AsyncIterator[pb.Progress]:
        while True:
            await self._changed.wait()
            self._changed.clear()
            waiting, self._waiting = self._waiting, {}
            for progress in waiting.values():
                yield progress
            if self._closed and not self._waiting:
                return


async def stream_progress(context: grpc.aio.ServicerContext, operation: Callable[[Offer], Awaitable[str]]) -> None:
    """Run an operation, write its progress to the client, and at the end a message with its result.

    Raises the operation's error unchanged. If the client disconnects, the operation is canceled.
    """
    mailbox = _CoalescingQueue()

    async def work() -> str:
        with closing(mailbox):
            return await operation(mailbox.offer)

    async with TaskSet() as tasks:
        worker = tasks.submit(work())
        async for progress in mailbox:
            await context.write(progress)
    await context.write(pb.Progress(status="done", result=worker.result()))
