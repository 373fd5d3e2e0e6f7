"""Runs the unpacking of one layer: in a thread, in a worker process, or in a worker that follows the download.

Each function returns the layer's disk usage and its actual diff ID. ``Snapshots.ensure`` explains the callbacks.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.layer import LayerReader, is_compressed
from knarr.cri_runtime.images.layers.layer_tree import owners_file
from knarr.cri_runtime.images.layers.unpack import Usage, unpack
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.progress import ReportingReader
from knarr.cri_runtime.images.storage.worker_pool import Below, Job, WorkerLost, Workers
from knarr.linux.directories import remove_tree
from knarr.trees.chunks import ChunkReader
from knarr.trees.tar_reader import chunks_of

log = logging.getLogger(__name__)

StartCallback = Callable[[], None]


@dataclass(frozen=True)
class Download:
    """A download of a layer that has begun. If it fails, the pull cancels the unpacking."""

    size_bytes: int
    verified: asyncio.Event
    """Set when the blob is complete, has the right digest, and is in the store."""


async def unpack_in_thread(
    job: Job, below: Below, on_start: StartCallback, verified: Digest | None = None
) -> tuple[Usage, Digest]:
    """Unpack a layer in this process.

    ``verified`` is the blob's SHA-256 digest, if this process has just computed it. That digest is also the diff ID of
    an uncompressed layer, which is then not hashed again.
    """
    loop = asyncio.get_running_loop()

    def on_read(read_bytes: int) -> None:
        loop.call_soon_threadsafe(job.on_read, read_bytes)

    def work() -> tuple[Usage, Digest]:
        with ReportingReader(job.blob.open("rb"), on_read) as blob:
            if verified and not is_compressed(blob.peek(4)):
                return unpack(ChunkReader(chunks_of(blob)), job.target, job.lowers(), job.limits), verified
            with LayerReader(blob) as reader:
                return unpack(reader, job.target, job.lowers(), job.limits), reader.diff_id()

    on_start()  # it occupies no process, so it cannot block the layers above
    await below()
    job.on_read(0)
    return await in_thread(work)


async def unpack_in_process(workers: Workers, job: Job, below: Below, on_start: StartCallback) -> tuple[Usage, Digest]:
    """Unpack a layer in a worker process. Retry once if the process is killed, for example by the OOM killer."""
    # The slot stays held during a retry. Otherwise a higher layer could take it and wait forever for this layer.
    async with workers.slots:
        on_start()
        job.on_read(0)
        try:
            async with workers.one() as worker:
                return await worker.unpack(job, below)
        except WorkerLost as err:
            log.warning(
                "worker process lost, unpacking the layer again", extra={"layer": job.blob.name, "cause": str(err)}
            )
        return await _start_over(workers, job, below)


async def unpack_download(
    workers: Workers, job: Job, below: Below, on_start: StartCallback, download: Download, diff_id: Digest
) -> tuple[Usage, Digest]:
    """Unpack a layer while it arrives, and return only when the blob is verified.

    A failure may only mean that the download had to start over. The layer is then unpacked from the verified blob.
    """
    async with workers.download_slots:
        on_start()
        result = None
        with suppress(UnsafeLayer, OSError):
            async with workers.one() as worker:
                result = await worker.unpack(job, below)
        await download.verified.wait()
        if result and result[1] == diff_id:
            return result
        return await _start_over(workers, replace(job, partial=None), below)


async def _start_over(workers: Workers, job: Job, below: Below) -> tuple[Usage, Digest]:
    owners_file(job.target).unlink(missing_ok=True)
    await in_thread(remove_tree, job.target)
    create_root(job.target)
    async with workers.one() as worker:
        return await worker.unpack(job, below)


def create_root(path: Path) -> None:
    """Create the root directory of a layer, whatever the umask."""
    path.mkdir()
    path.chmod(0o755)
