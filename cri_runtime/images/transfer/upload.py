"""Lets blocking code read an archive while a client is still sending it, so that no temporary copy is needed."""

import asyncio
from collections.abc import AsyncIterable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from queue import Queue

from knarr.concurrency.tasks import both, in_executor
from knarr.trees.chunks import ChunkReader

_WAITING_CHUNKS_MAX = 8


async def read_upload[T](upload: AsyncIterable[bytes], read: Callable[[ChunkReader], T]) -> T:
    """Call ``read`` with the uploaded stream in a thread, and return its result once the upload is complete."""
    loop = asyncio.get_running_loop()
    waiting: Queue[bytes] = Queue()
    room = asyncio.Semaphore(_WAITING_CHUNKS_MAX)

    async def receive() -> None:
        try:
            async for chunk in upload:
                if chunk:
                    await room.acquire()
                    waiting.put(chunk)
            waiting.put(b"")
        except BaseException:
            waiting.shutdown(immediate=True)  # the reader fails, and cannot take a part for the whole archive
            raise

    def chunks() -> Iterator[bytes]:
        for chunk in iter(waiting.get, b""):
            loop.call_soon_threadsafe(room.release)
            yield chunk

    def work() -> T:
        stream = chunks()
        try:
            return read(ChunkReader(stream))
        finally:
            for _ in stream:  # a client that is still sending would report a broken connection instead of the error
                pass

    with ThreadPoolExecutor(1, "upload") as thread:  # slow clients must not use up the threads of the default pool
        return (await both(receive(), in_executor(thread, work)))[1]
