"""A read-through mirror: fetches missing content from one upstream registry, stores it, and serves it from then on.

A tag that came from upstream is checked there again at each pull, by a HEAD request, so that it follows changes. If
upstream does not respond, the stored manifest is served, so that a cluster works offline after its first pull. A tag
that was pushed to this registry is never replaced.

A blob is sent to clients while it arrives. Clients that ask for it meanwhile share the download, which continues and is
stored even if all of them disconnect. If the bytes from upstream do not match the digest, the responses are aborted and
nothing is stored.
"""

import asyncio
import logging
import os
from collections.abc import AsyncIterator
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO

import aiohttp

from knarr.concurrency.tasks import TaskSet, in_thread
from knarr.cri_runtime.images.client.bodies import decompress, encoding_of
from knarr.cri_runtime.images.client.hosts import Endpoint
from knarr.cri_runtime.images.client.remote import Remote, Session, read_bounded
from knarr.cri_runtime.images.content.blobs import BlobWriter
from knarr.cri_runtime.images.errors import ContentMismatch, ImageError, NotInRegistry, RegistryUnavailable
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import INDEXES, MANIFEST_BYTES_MAX, MANIFESTS
from knarr.cri_runtime.registry.errors import RegistryRefusal
from knarr.cri_runtime.registry.manifests import read_manifest
from knarr.cri_runtime.registry.repositories import Repositories, Repository, is_tag

log = logging.getLogger(__name__)

_ACCEPT = {"Accept": ", ".join((*INDEXES, *MANIFESTS))}
_CHUNK_BYTES = 1 << 20


class Download:
    """The download of a blob from upstream, with any number of readers."""

    def __init__(self, size: int | None, writer: BlobWriter) -> None:
        self.size = size
        """The blob's size according to the upstream registry, or None if unknown."""
        self.file: BinaryIO = writer.path.open("rb")
        """The file with the bytes that have arrived so far. The last reader closes the file."""
        self.arrived = 0
        self.failure: BaseException | None = None
        self.ended = False
        self._progress = asyncio.Condition()
        self._readers = 1  # the download itself

    async def note(self, arrived: int) -> None:
        """Notify the readers of how many bytes have arrived."""
        async with self._progress:
            self.arrived = arrived
            self._progress.notify_all()

    async def end(self, failure: BaseException | None) -> None:
        """Notify the readers that the download has finished or failed."""
        async with self._progress:
            self.ended = True
            self.failure = failure
            self._progress.notify_all()
        self.release()

    def hold(self) -> None:
        """Add a reader."""
        self._readers += 1

    def release(self) -> None:
        """Remove a reader."""
        self._readers -= 1
        if not self._readers:
            self.file.close()

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yield the blob's bytes as they arrive. The final byte is held back until the digest has been verified.

        If the download fails, its error is raised.
        """
        offset = 0
        while True:
            async with self._progress:
                while not self.ended and self._ready <= offset:
                    await self._progress.wait()
            if self.failure is not None:
                raise self.failure
            if offset == self._ready:
                return
            chunk = await in_thread(self._read, offset, min(_CHUNK_BYTES, self._ready - offset))
            offset += len(chunk)
            yield chunk

    @property
    def _ready(self) -> int:
        """The number of bytes that may be sent. The final byte is withheld until the blob has been verified."""
        return self.arrived if self.ended else self.arrived - 1

    def _read(self, offset: int, count: int) -> bytes:
        # pread, because readers in several threads share the file and its position.
        return os.pread(self.file.fileno(), count, offset)


class Mirror:
    """A pull-through cache for one upstream registry. Downloads run in the task group ``tasks``."""

    def __init__(self, repositories: Repositories, session: Session, endpoint: Endpoint, tasks: TaskSet) -> None:
        self._repositories = repositories
        self._session = session
        self._endpoint = endpoint
        self._tasks = tasks
        self._downloads: dict[tuple[str, Digest], asyncio.Future[Download]] = {}
        """The blob downloads in progress, by repository name and digest."""

    def _remote(self, repository: Repository) -> Remote:
        return Remote(self._session, self._endpoint, repository.name)

    async def refresh(self, repository: Repository, reference: str) -> None:
        """Fetch a manifest from upstream, unless the local copy is current or was pushed directly.

        If the fetch fails, the local copy is kept.
        """
        try:
            await self._refresh(repository, reference)
        except NotInRegistry:
            pass
        except (ImageError, RegistryRefusal, aiohttp.ClientError, TimeoutError) as err:
            log.warning("cannot refresh from upstream", extra={"repository": repository.name, "cause": str(err)})

    async def _refresh(self, repository: Repository, reference: str) -> None:
        stored = repository.maybe_resolve(reference)
        if stored is not None and (not is_tag(reference) or not repository.is_upstream(reference)):
            return
        remote = self._remote(repository)
        if stored is not None and await self._head(remote, reference) == stored:
            return
        async with remote.request("GET", remote.url(f"manifests/{reference}"), reference, headers=_ACCEPT) as response:
            data = await read_bounded(response, MANIFEST_BYTES_MAX)
            media_type = response.content_type
        expected = None if is_tag(reference) else Digest(reference)
        digest = Digest.of(data, expected.algorithm if expected else "sha256")
        if expected not in (None, digest):
            raise ContentMismatch(f"upstream sent the manifest {digest} for {reference}")
        manifest = read_manifest(data, media_type)
        with self._repositories.linking(digest):
            async with self._repositories.locks(repository.name):
                await in_thread(self._repositories.blobs.put, data, digest)
                tag = None if expected else reference
                await in_thread(repository.put_upstream, digest, manifest.media_type, tag, manifest.subject)
        log.info("mirrored", extra={"repository": repository.name, "reference": reference, "digest": digest})

    @staticmethod
    async def _head(remote: Remote, tag: str) -> str | None:
        url = remote.url(f"manifests/{tag}")
        statuses = (200, 405)  # some registries support only GET
        async with remote.request("HEAD", url, tag, headers=_ACCEPT, accept_status=statuses, attempts=1) as response:
            return response.headers.get("Docker-Content-Digest")

    async def size(self, repository: Repository, digest: Digest) -> int | None:
        """Ask the upstream registry for a blob's size. Return None if the size is unknown. Raises RegistryError."""
        remote = self._remote(repository)
        async with remote.request("HEAD", remote.url(f"blobs/{digest}"), digest) as response:
            return None if encoding_of(response) else response.content_length

    async def download(self, repository: Repository, digest: Digest) -> Download:
        """Start downloading a blob, or join a download in progress. The caller must call ``release()`` on the result.

        Raises RegistryError.
        """
        key = (repository.name, digest)
        if key not in self._downloads:
            if self._tasks.is_closed:
                raise RegistryUnavailable(self._endpoint.url, "the mirror is stopping")
            self._tasks.start(self._fetch(repository, digest), name=f"mirror-{digest[:19]}")
            self._downloads[key] = asyncio.get_running_loop().create_future()
        downloaded = await asyncio.shield(self._downloads[key])  # other clients wait for the same future
        downloaded.hold()
        return downloaded

    async def _fetch(self, repository: Repository, digest: Digest) -> None:
        """Download a blob. Errors are passed to the waiting clients instead of being raised."""
        started = self._downloads[repository.name, digest]
        failure: Exception | None = RegistryUnavailable(self._endpoint.url, "the mirror has stopped the download")
        try:
            await self._fetch_into(repository, digest, started)
            failure = None
        except (ImageError, aiohttp.ClientError, TimeoutError, OSError) as err:
            failure = err
            log.warning("mirroring failed", extra={"digest": digest, "cause": str(err)})
        finally:
            del self._downloads[repository.name, digest]
            if failure is not None and not started.done():
                started.set_exception(failure)
            elif started.exception() is None:
                await started.result().end(failure)

    async def _fetch_into(self, repository: Repository, digest: Digest, started: asyncio.Future[Download]) -> None:
        remote = self._remote(repository)
        async with remote.request("GET", remote.url(f"blobs/{digest}"), digest) as response:
            with ExitStack() as writers:
                writer = writers.enter_context(self._repositories.blobs.writer(digest.algorithm))
                is_wrapped = bool(encoding_of(response))
                if not is_wrapped:
                    started.set_result(Download(response.content_length, writer))
                async for chunk in response.content.iter_chunked(_CHUNK_BYTES):
                    await in_thread(writer.write, chunk)
                    if not is_wrapped:
                        await started.result().note(writer.size)
                if is_wrapped:
                    # Some storages send Content-Encoding for a blob that is itself compressed. Only the digest shows
                    # whether to decompress the body, so readers get nothing before all of it has arrived.
                    if not writer.has(digest):
                        content = writers.enter_context(self._repositories.blobs.writer(digest.algorithm))
                        async for piece in decompress(_read_chunks(writer.path), encoding_of(response)):
                            await in_thread(content.write, piece)
                        writer = content
                    started.set_result(Download(writer.size, writer))
                    await started.result().note(writer.size)
                with self._repositories.linking(digest):
                    await in_thread(writer.commit, digest)
                    await in_thread(repository.link_blob, digest)


async def _read_chunks(path: Path) -> AsyncIterator[bytes]:
    with path.open("rb") as file:
        while data := await asyncio.to_thread(file.read, _CHUNK_BYTES):
            yield data
