"""Push images: send only the blobs that the registry lacks, and mount those that another of its repositories has."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from os.path import commonpath
from typing import TYPE_CHECKING
from urllib.parse import quote

from knarr.concurrency.tasks import gather
from knarr.cri_runtime.images.client.hosts import Auth, Registries
from knarr.cri_runtime.images.client.remote import Remote, Session, backoff_s
from knarr.cri_runtime.images.content.graph import Content, content_of
from knarr.cri_runtime.images.errors import InvalidReference, RegistryError, RegistryUnavailable
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import Descriptor, parse_document
from knarr.cri_runtime.images.oci.reference import Reference, normalize, parse
from knarr.cri_runtime.images.progress import Progress, Report, ignore_progress
from knarr.cri_runtime.images.storage.store import ImageStore, artifact_type_of
from knarr.cri_runtime.images.transfer.referrers import add_to_referrers_tag

if TYPE_CHECKING:
    import aiohttp

_CHUNK_BYTES = 1 << 20
_PATCH_BYTES = 4 << 20
"""The chunk size for uploads. Some registries, such as GitHub's, reject larger chunks."""
_PATCH_BYTES_MAX = 256 << 20
_PARALLEL = 3
_ATTEMPTS = 4
_OCTETS = {"Content-Type": "application/octet-stream"}


class Pusher:
    """Pushes images from the local store to registries."""

    def __init__(self, store: ImageStore, registries: Registries, session: Session) -> None:
        self._store = store
        self._registries = registries
        self._session = session

    async def push(
        self,
        source: str,
        target: str = "",
        auth: Auth | None = None,
        report: Report = ignore_progress,
        referrers: bool = False,
    ) -> Digest:
        """Push an image or artifact under ``target``, or under its own name. Return its digest in the registry.

        If the name refers to an index and the store has all of it, push the index with every image and artifact in it.
        ``referrers``: also push the referrers, recursively.

        Raises as :meth:`ImageStore.get`, InvalidReference, RegistryDenied, RegistryUnavailable, RegistryError.
        """
        artifact = self._store.maybe_artifact(source)
        image = artifact or self._store.get(source)
        reference = normalize(target or source)
        endpoint = self._registries.endpoints(reference.domain, auth)[-1]
        remote = Remote(
            self._session, endpoint, reference.path, lambda text: report(Progress("", "waiting", text=text))
        )
        content = await asyncio.to_thread(self._content, source, image.manifest)
        top = content.documents[-1]
        if await self._has_manifest(remote, top, reference):
            for blob in content.blobs:
                report(Progress(blob.digest, "exists", blob.size, blob.size))
        else:
            await self._send(remote, content, reference, report)
        if referrers:
            await self._send_referrers(remote, content, reference, report)
        key = artifact.manifest.digest if artifact else self._store.get(source).id
        await self._store.name(key, {str(reference.by_digest(top.digest)): top})
        report(Progress("", "done"))
        return top.digest

    async def _send_referrers(self, remote: Remote, content: Content, reference: Reference, report: Report) -> None:
        """Send the referrers of the documents, recursively. Each is sent after its subject."""
        subjects = [document.digest for document in content.documents]
        seen = set(subjects)
        for subject in subjects:
            for referrer in self._store.referrers_of(subject):
                if referrer.digest in seen:
                    continue
                seen.add(referrer.digest)
                subjects.append(referrer.digest)
                below = await asyncio.to_thread(content_of, self._store.blobs, referrer)
                by_digest = reference.by_digest(referrer.digest)
                if not await self._has_manifest(remote, referrer, by_digest):
                    await self._send(remote, below, by_digest, report)

    @staticmethod
    async def _has_manifest(remote: Remote, top: Descriptor, reference: Reference) -> bool:
        """Return whether the reference already points to ``top`` in the registry, so that no push is needed."""
        url = remote.url(f"manifests/{reference.tag or top.digest}")
        headers = {"Accept": top.media_type}
        async with remote.request(
            "HEAD", url, reference.familiar, actions=_PUSH, headers=headers, accept_status=_HEAD_STATUSES
        ) as response:
            return response.status == 200 and response.headers.get("Docker-Content-Digest", "") == top.digest

    async def _send(self, remote: Remote, content: Content, reference: Reference, report: Report) -> None:
        """Upload the blobs and then the manifests. The tag is updated last, once everything else is uploaded."""
        top = content.documents[-1]
        async with self._store.holding(content.digests):
            slots = asyncio.Semaphore(_PARALLEL)
            # Layers with URLs of their own may not be distributed by other registries.
            distributable = [blob for blob in content.blobs if not blob.urls]
            await gather([self._blob(remote, blob, reference, slots, report) for blob in distributable])
            for document in content.documents[:-1]:
                await self._manifest(remote, document, document.digest, reference)
            await self._manifest(remote, top, reference.tag or top.digest, reference)

    def _content(self, source: str, manifest: Descriptor) -> Content:
        """Return the content to push.

        This is the whole index if all of it is stored locally, or else the single image.
        """
        try:
            top = self._store.target(normalize(source))
        except InvalidReference:  # an id
            top = None
        content = content_of(self._store.blobs, top) if top else None
        if content is not None and not content.missing:
            return content
        return content_of(self._store.blobs, manifest)

    async def _blob(
        self,
        remote: Remote,
        blob: Descriptor,
        reference: Reference,
        slots: asyncio.Semaphore,
        report: Report,
    ) -> None:
        async with slots:
            if await self._exists(remote, blob):
                report(Progress(blob.digest, "exists", blob.size, blob.size))
                return
            location = await self._mount(remote, blob, reference)
            if location is None:
                report(Progress(blob.digest, "mounted", blob.size, blob.size))
                return
            await self._upload_with_retries(remote, location, blob, report)
            report(Progress(blob.digest, "done", blob.size, blob.size))

    @staticmethod
    async def _exists(remote: Remote, blob: Descriptor) -> bool:
        """Return whether the repository has the blob.

        A 403 or 405 counts as missing, since the upload reports real errors.
        """
        url = remote.url(f"blobs/{blob.digest}")
        async with remote.request(
            "HEAD", url, blob.digest, actions=_PUSH, accept_status=(200, 403, 404, 405)
        ) as response:
            return response.status == 200

    async def _mount(self, remote: Remote, blob: Descriptor, reference: Reference) -> str | None:
        """Mount the blob from another repository of the registry, or begin an upload.

        Returns None if the blob was mounted, otherwise the upload's location. Mounting requires read access to the
        other repository. If the registry refuses for any reason, the blob is uploaded.
        """
        source = self._repository_with(blob.digest, reference)
        if source is None:
            return await self._begin(remote, blob)
        url = remote.url("blobs/uploads/") + f"?mount={quote(blob.digest)}&from={quote(source)}"
        try:
            async with remote.request(
                "POST", url, blob.digest, actions=_PUSH, sources=(source,), accept_status=(201, 202), attempts=1
            ) as response:
                return None if response.status == 201 else self._location(remote, response)
        except RegistryError:
            return await self._begin(remote, blob)

    def _repository_with(self, blob: Digest, reference: Reference) -> str | None:
        """Return another repository in the same registry that is known to contain the blob, or None.

        The repository with the most similar path is preferred, because the same credentials most likely have access to
        it.
        """
        repositories = {
            name.path
            for image in self._store.images()
            if any(layer.descriptor.digest == blob for layer in image.layers)
            for name in map(parse, image.repo_digests)
            if name.domain == reference.domain and name.path != reference.path
        }
        return max(sorted(repositories), key=lambda path: len(commonpath((path, reference.path))), default=None)

    @staticmethod
    def _location(remote: Remote, response: aiohttp.ClientResponse, default: str = "") -> str:
        location = response.headers.get("Location", default)
        if not location:
            raise RegistryError(remote.host, f"registry {remote.host} did not return an upload location")
        return remote.absolute(location, remote.url_of(response))

    async def _upload_with_retries(self, remote: Remote, location: str, blob: Descriptor, report: Report) -> None:
        """Upload a blob. Each retry starts a new session, because the old session would append duplicate data."""
        for attempt in range(_ATTEMPTS - 1):
            try:
                return await self._upload(remote, location, blob, report)
            except RegistryUnavailable:
                await asyncio.sleep(backoff_s(attempt))
                location = await self._begin(remote, blob)
        return await self._upload(remote, location, blob, report)

    async def _begin(self, remote: Remote, blob: Descriptor) -> str:
        """Begin an upload, and return its location."""
        return (await self._begin_chunked(remote, blob))[0]

    async def _begin_chunked(self, remote: Remote, blob: Descriptor) -> tuple[str, int]:
        """Begin an upload. Return its location, and the minimum size of all chunks except the last."""
        url = remote.url("blobs/uploads/")
        async with remote.request("POST", url, blob.digest, actions=_PUSH, accept_status=(202,)) as response:
            min_length = response.headers.get("OCI-Chunk-Min-Length", "")
            return self._location(remote, response), int(min_length) if min_length.isdecimal() else 0

    async def _upload(self, remote: Remote, location: str, blob: Descriptor, report: Report) -> None:
        """Upload a blob in one request, or in chunks if the registry or a proxy in front of it refuses that."""
        headers = {**_OCTETS, "Content-Length": str(blob.size)}
        async with remote.request(
            "PUT",
            _with_digest(location, blob.digest),
            blob.digest,
            actions=_PUSH,
            headers=headers,
            data=lambda: self._stream(blob, report),
            accept_status=(*_ACCEPTED, *_NEEDS_CHUNKS),
            attempts=1,
        ) as response:
            if response.status in _ACCEPTED:
                return
        await self._upload_chunked(remote, blob, report)

    async def _upload_chunked(self, remote: Remote, blob: Descriptor, report: Report) -> None:
        location, min_length = await self._begin_chunked(remote, blob)
        size = max(_PATCH_BYTES, min(min_length, _PATCH_BYTES_MAX))
        for start in range(0, blob.size, size):
            chunk = await asyncio.to_thread(self._read_chunk, blob, start, size)
            headers = {**_OCTETS, "Content-Range": f"{start}-{start + len(chunk) - 1}"}
            async with remote.request(
                "PATCH",
                location,
                blob.digest,
                actions=_PUSH,
                headers=headers,
                data=chunk,
                accept_status=(202, 204),
                attempts=1,
            ) as response:
                location = self._location(remote, response, location)
            report(Progress(blob.digest, "pushing", start + len(chunk), blob.size))
        url = _with_digest(location, blob.digest)
        async with remote.request("PUT", url, blob.digest, actions=_PUSH, accept_status=_ACCEPTED):
            pass

    def _read_chunk(self, blob: Descriptor, start: int, size: int) -> bytes:
        with self._store.blobs.open(blob.digest) as file:
            file.seek(start)
            return file.read(size)

    async def _stream(self, blob: Descriptor, report: Report) -> AsyncIterator[bytes]:
        sent = 0
        with self._store.blobs.open(blob.digest) as file:
            while chunk := await asyncio.to_thread(file.read, _CHUNK_BYTES):
                yield chunk
                sent += len(chunk)
                report(Progress(blob.digest, "pushing", sent, blob.size))

    async def _manifest(self, remote: Remote, document: Descriptor, selector: str, reference: Reference) -> None:
        data = await asyncio.to_thread(self._store.blobs.read, document.digest)
        headers = {"Content-Type": document.media_type}
        async with remote.request(
            "PUT",
            remote.url(f"manifests/{selector}"),
            reference.familiar,
            actions=_PUSH,
            headers=headers,
            data=data,
            accept_status=_ACCEPTED,
        ) as response:
            knows_subject = "OCI-Subject" in response.headers
        parsed = parse_document(data, document.media_type)
        if parsed.subject and not knows_subject:  # a registry without the referrers API
            described = replace(document, artifact_type=artifact_type_of(parsed), annotations=parsed.annotations)
            await add_to_referrers_tag(remote, parsed.subject.digest, described, _PUSH)


_PUSH = "pull,push"
_ACCEPTED = (200, 201, 202, 204)
"""Status codes for success. The specification says 201, but registries differ."""
_NEEDS_CHUNKS = (400, 404, 405, 411, 413, 415, 416, 501)
"""The status codes with which registries reject a single-request upload. A chunked upload is tried next."""
_HEAD_STATUSES = (200, 400, 404, 405, 406)
"""The status codes that a manifest HEAD request tolerates. Any code but 200 means that the manifest must be pushed."""


def _with_digest(location: str, digest: Digest) -> str:
    """Append the ``digest`` parameter to an upload URL, without re-encoding the URL, which may be signed."""
    return f"{location}{'&' if '?' in location else '?'}digest={quote(digest)}"
