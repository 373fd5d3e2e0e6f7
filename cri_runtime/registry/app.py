"""The HTTP handlers for OCI distribution-spec 1.1. Labels such as "end-2" are the specification's endpoint IDs."""

import asyncio
import grp
import json
import logging
import os
import pwd
from collections.abc import Awaitable, Callable, Sequence
from urllib.parse import quote, urlencode

from aiohttp import web

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.images.errors import ContentMismatch, InvalidDigest, RegistryError
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import MANIFEST_BYTES_MAX, OCI_INDEX, Descriptor
from knarr.cri_runtime.registry import errors
from knarr.cri_runtime.registry.borrowed_port import original_endpoints
from knarr.cri_runtime.registry.manifests import ManifestInfo, read_manifest, referrers_index
from knarr.cri_runtime.registry.metrics import RegistryMetrics
from knarr.cri_runtime.registry.mirror import Mirror
from knarr.cri_runtime.registry.repositories import Repositories, Repository, is_tag
from knarr.cri_runtime.registry.uploads import Upload, Uploads
from knarr.cri_runtime.registry.users import Users
from knarr.linux.host_access import is_forwarded
from knarr.linux.socket_owner import DOCKER_GROUP, is_from_outside, is_other_account, owner_of
from knarr.storage import full_disk

log = logging.getLogger(__name__)

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

PUSHES = ("everybody", "root", "nobody")
"""The choices for who may push and delete images. "root" means root or the registry's own user, over IPv4."""

_CHUNK_BYTES = 1 << 20
_PAGE_MAX = 1000
_OCTETS = {"Content-Type": "application/octet-stream"}


class Registry:
    """The registry's HTTP API.

    ``users`` enables authentication, and ``mirror`` enables pull-through caching. ``pushes`` controls who may write,
    and is "everybody", "root" or "nobody".

    On loopback, the registry rejects all requests from accounts that may not use its owner's Docker socket. That check
    is turned off if ``is_shared`` is true, if ``pushes`` is "everybody", or if ``users`` is set.
    """

    def __init__(
        self,
        repositories: Repositories,
        users: Users | None = None,
        mirror: Mirror | None = None,
        pushes: str = "everybody",
        is_shared: bool = False,
    ) -> None:
        self._pushes = pushes
        self._is_shared = is_shared or users is not None
        self._repositories = repositories
        self._blobs = repositories.blobs
        self._uploads = Uploads(repositories.blobs)
        self._users = users
        self._mirror = mirror

    def app(self) -> web.Application:
        """The aiohttp application with its routes."""
        metrics = RegistryMetrics()
        middlewares = [metrics.measure, _handle_errors, *([self._authenticate] if self._users else []), self._guard]
        app = web.Application(middlewares=middlewares, client_max_size=MANIFEST_BYTES_MAX + 1)
        name = "/v2/{name:.+}"
        app.add_routes(
            [
                web.get("/metrics", metrics.page),
                web.get("/v2/", self.base),
                web.get("/v2", self.base),
                web.get("/v2/_catalog", self.catalog),
                web.post(name + "/blobs/uploads/", self.begin_upload),
                web.post(name + "/blobs/uploads", self.begin_upload),
                web.get(name + "/blobs/uploads/{upload}", self.upload_status),
                web.patch(name + "/blobs/uploads/{upload}", self.upload_chunk),
                web.put(name + "/blobs/uploads/{upload}", self.finish_upload),
                web.delete(name + "/blobs/uploads/{upload}", self.cancel_upload),
                web.get(name + "/blobs/{digest}", self.get_blob),
                web.delete(name + "/blobs/{digest}", self.delete_blob),
                web.get(name + "/manifests/{reference}", self.get_manifest),
                web.put(name + "/manifests/{reference}", self.put_manifest),
                web.delete(name + "/manifests/{reference}", self.delete_manifest),
                web.get(name + "/tags/list", self.list_tags),
                web.get(name + "/referrers/{digest}", self.list_referrers),
            ]
        )
        return app

    @web.middleware
    async def _authenticate(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Authenticate every request by basic authentication. distribution-spec lets the registry choose the method."""
        if self._users is None or await self._users.allow(request.headers.get("Authorization", "")):
            return await handler(request)
        raise errors.unauthorized()

    @web.middleware
    async def _guard(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Reject requests from the host's other user accounts, and writes from clients that may only pull."""
        if self._pushes == "everybody":
            return await handler(request)
        if not self._is_shared and await _is_from_other_account(request):
            message = "this registry belongs to another account, which can share it with 'ctl up --share-registry'"
            raise errors.RegistryRefusal(403, "DENIED", message)
        if request.method in ("GET", "HEAD"):
            return await handler(request)
        if self._pushes == "root" and request.transport is not None:
            client, server = original_endpoints(request.transport)
            if await asyncio.to_thread(owner_of, client, server) in (0, os.geteuid()):
                return await handler(request)
        who = "only root on its host" if self._pushes == "root" else "nobody"
        message = f"{who} may change this registry: configure that with 'ctl up --registry-pushes' or its --pushes flag"
        raise errors.RegistryRefusal(403, "DENIED", message)

    def _repository(self, request: web.Request) -> Repository:
        return self._repositories.get(request.match_info["name"])

    async def base(self, request: web.Request) -> web.Response:
        """Handle the API version check (spec endpoint end-1). Clients also use this as a readiness check."""
        return web.json_response({}, headers={"Docker-Distribution-Api-Version": "registry/2.0"})

    async def catalog(self, request: web.Request) -> web.Response:
        """List the repositories, with pagination.

        This endpoint is widely used, although it is not in the specification.
        """
        names = [repository.name for repository in await asyncio.to_thread(lambda: [*self._repositories.all()])]
        page, headers = _page(request, names)
        return web.json_response({"repositories": page}, headers=headers)

    # --- blobs

    async def get_blob(self, request: web.Request) -> web.StreamResponse:
        """Serve a blob or a byte range of a blob (spec endpoint end-2)."""
        digest = _digest(request.match_info["digest"])
        repository = self._repository(request)
        headers = {"Docker-Content-Digest": str(digest), **_OCTETS}
        if not repository.has_blob(digest):
            return await self._mirrored_blob(request, repository, digest, headers)
        if request.method == "HEAD":
            repository.touch_blob(digest)
        return web.FileResponse(self._blobs.path(digest), headers=headers)

    async def _mirrored_blob(
        self, request: web.Request, repository: Repository, digest: Digest, headers: dict[str, str]
    ) -> web.StreamResponse:
        """Send a blob from upstream while it arrives. A range request gets the whole blob."""
        if self._mirror is None:
            raise errors.blob_unknown(digest)
        try:
            if request.method == "HEAD":
                return _stream_response(await self._mirror.size(repository, digest), headers)
            download = await self._mirror.download(repository, digest)
        except RegistryError as err:
            raise errors.blob_unknown(digest) from err
        try:
            response = _stream_response(download.size, headers)
            await response.prepare(request)
            async for chunk in download.chunks():
                await response.write(chunk)
            return response
        finally:
            download.release()

    async def delete_blob(self, request: web.Request) -> web.Response:
        """Delete a blob (spec endpoint end-10)."""
        digest = _digest(request.match_info["digest"])
        if not self._repository(request).unlink_blob(digest):
            raise errors.blob_unknown(digest)
        return web.Response(status=202)

    async def begin_upload(self, request: web.Request) -> web.Response:
        """Start an upload, upload a whole blob, or mount a blob from another repository (spec endpoints end-4 and
        end-11).
        """
        repository = self._repository(request)
        if "mount" in request.query:
            digest = _digest(request.query["mount"])
            with self._repositories.linking(digest):
                if await asyncio.to_thread(self._may_mount, digest, request.query.get("from")):
                    await in_thread(repository.link_blob, digest)
                    return self._created_response(request, repository, digest)
        if "digest" in request.query:
            return await self._upload_monolithic(request, repository)
        algorithm = request.query.get("digest-algorithm", "sha256")
        upload = self._uploads.begin(repository.name, algorithm if algorithm in ("sha256", "sha512") else "sha256")
        return web.Response(status=202, headers=_upload_headers(upload))

    def _may_mount(self, digest: Digest, source: str | None) -> bool:
        """Return whether the repository ``source``, or any repository if ``source`` is None, contains the blob."""
        # No permission check is needed, because every user may read every repository.
        if source is None:
            return any(repository.has_blob(digest) for repository in self._repositories.all())
        try:
            return self._repositories.get(source).has_blob(digest)
        except errors.RegistryRefusal:
            return False

    async def _upload_monolithic(self, request: web.Request, repository: Repository) -> web.Response:
        digest = _digest(request.query["digest"])
        upload = self._uploads.begin(repository.name, digest.algorithm)
        with upload.exclusive_use():
            try:
                await self._receive(request, upload)
                return await self._commit(request, repository, upload, digest)
            finally:
                self._uploads.end(upload)

    async def upload_status(self, request: web.Request) -> web.Response:
        """Report how much of an upload has arrived (spec endpoint end-13)."""
        upload = self._uploads.get(self._repository(request).name, request.match_info["upload"])
        return web.Response(status=204, headers=_upload_headers(upload))

    async def upload_chunk(self, request: web.Request) -> web.Response:
        """Receive the next chunk of an upload (spec endpoint end-5). Content-Range is optional."""
        upload = self._uploads.get(self._repository(request).name, request.match_info["upload"])
        with upload.exclusive_use():
            _check_range(request, upload)
            await self._receive(request, upload)
        return web.Response(status=202, headers=_upload_headers(upload))

    async def finish_upload(self, request: web.Request) -> web.Response:
        """Receive any remaining bytes of an upload, and verify the blob's digest (spec endpoint end-6)."""
        repository = self._repository(request)
        upload = self._uploads.get(repository.name, request.match_info["upload"])
        if "digest" not in request.query:
            raise errors.digest_invalid("the last request of an upload must have ?digest=")
        digest = _digest(request.query["digest"])
        with upload.exclusive_use():
            _check_range(request, upload)
            await self._receive(request, upload)
            try:
                return await self._commit(request, repository, upload, digest)
            finally:
                self._uploads.end(upload)

    async def cancel_upload(self, request: web.Request) -> web.Response:
        """Cancel an upload (spec endpoint end-14)."""
        upload = self._uploads.get(self._repository(request).name, request.match_info["upload"])
        with upload.exclusive_use():
            self._uploads.end(upload)
        return web.Response(status=204)

    @staticmethod
    async def _receive(request: web.Request, upload: Upload) -> None:
        async for chunk in request.content.iter_chunked(_CHUNK_BYTES):
            await in_thread(upload.writer.write, chunk)

    async def _commit(
        self, request: web.Request, repository: Repository, upload: Upload, digest: Digest
    ) -> web.Response:
        with self._repositories.linking(digest):
            try:
                await in_thread(upload.writer.commit, digest)
            except ContentMismatch as err:
                raise errors.digest_invalid(str(err)) from err
            await in_thread(repository.link_blob, digest)
        return self._created_response(request, repository, digest)

    @staticmethod
    def _created_response(request: web.Request, repository: Repository, digest: Digest) -> web.Response:
        headers = {"Location": f"/v2/{repository.name}/blobs/{digest}", "Docker-Content-Digest": digest}
        return web.Response(status=201, headers=headers)

    # --- manifests

    async def get_manifest(self, request: web.Request) -> web.Response:
        """Serve a manifest by tag or digest (spec endpoint end-3)."""
        repository = self._repository(request)
        reference = request.match_info["reference"]
        if self._mirror is not None and (is_tag(reference) or _digest(reference)):
            await self._mirror.refresh(repository, reference)
        digest = repository.resolve(reference)
        data = await asyncio.to_thread(self._blobs.read, digest)
        headers = {"Docker-Content-Digest": digest, "Content-Type": repository.media_type(digest)}
        return web.Response(body=data, headers={**headers, "ETag": f'"{digest}"'})

    async def put_manifest(self, request: web.Request) -> web.Response:
        """Store a manifest (spec endpoint end-7).

        Everything that the manifest refers to must exist, except its subject.
        """
        repository = self._repository(request)
        reference = request.match_info["reference"]
        data = await _read_bounded(request)
        manifest = read_manifest(data, request.content_type if "Content-Type" in request.headers else "")
        expected = None if is_tag(reference) else _digest(reference)
        digest = Digest.of(data, expected.algorithm if expected else "sha256")
        if expected is not None and digest != expected:
            raise errors.digest_invalid(f"the manifest has the digest {digest}, but the request has {expected}")
        tags = [reference] if expected is None else _tags(request)
        with self._repositories.linking(digest):
            async with self._repositories.locks(repository.name):
                self._check_references(repository, manifest)
                await in_thread(self._blobs.put, data, digest)
                await in_thread(repository.put_manifest, digest, manifest.media_type, tags, manifest.subject)
        headers = {"Location": f"/v2/{repository.name}/manifests/{digest}", "Docker-Content-Digest": digest}
        if manifest.subject is not None:
            headers["OCI-Subject"] = manifest.subject
        if expected is not None and tags:
            headers["OCI-Tag"] = ", ".join(tags)
        log.info("manifest pushed", extra={"repository": repository.name, "reference": reference, "digest": digest})
        return web.Response(status=201, headers=headers)

    def _check_references(self, repository: Repository, manifest: ManifestInfo) -> None:
        for digest in manifest.blobs:
            if not repository.has_blob(digest):
                raise errors.manifest_blob_unknown(digest)
        known = set(repository.manifests()) if manifest.manifests else set()
        for digest in manifest.manifests:
            if digest not in known:
                raise errors.manifest_blob_unknown(digest)

    async def delete_manifest(self, request: web.Request) -> web.Response:
        """Delete a tag, or a manifest and all of its tags (spec endpoint end-9)."""
        repository = self._repository(request)
        reference = request.match_info["reference"]
        async with self._repositories.locks(repository.name):
            digest = repository.resolve(reference)
            if is_tag(reference):
                repository.delete_tag(reference)
            else:
                manifest = read_manifest(self._blobs.read(digest), repository.media_type(digest))
                await in_thread(repository.delete_manifest, digest, manifest.subject)
        return web.Response(status=202)

    # --- lists

    async def list_tags(self, request: web.Request) -> web.Response:
        """List a repository's tags in lexical order, with pagination (spec endpoint end-8)."""
        repository = self._repository(request)
        if not repository.exists:
            raise errors.name_unknown(repository.name)
        page, headers = _page(request, repository.tags())
        return web.json_response({"name": repository.name, "tags": page}, headers=headers)

    async def list_referrers(self, request: web.Request) -> web.Response:
        """List a manifest's referrers, optionally filtered by artifact type (spec endpoint end-12)."""
        repository = self._repository(request)
        artifact_type = request.query.get("artifactType", "")
        subject = _digest(request.match_info["digest"])
        descriptors = await asyncio.to_thread(
            lambda: [self._describe(repository, d) for d in repository.referrers(subject)]
        )
        matching = [
            descriptor for descriptor in descriptors if not artifact_type or descriptor.artifact_type == artifact_type
        ]
        headers = {"Content-Type": OCI_INDEX} | ({"OCI-Filters-Applied": "artifactType"} if artifact_type else {})
        return web.Response(body=referrers_index(matching), headers=headers)

    def _describe(self, repository: Repository, digest: Digest) -> Descriptor:
        data = self._blobs.read(digest)
        manifest = read_manifest(data, repository.media_type(digest))
        return Descriptor(
            manifest.media_type,
            digest,
            len(data),
            annotations=manifest.annotations,
            artifact_type=manifest.artifact_type,
        )


async def _is_from_other_account(request: web.Request) -> bool:
    client, server = request.get_extra_info("peername"), request.get_extra_info("sockname")
    if not (client and server and request.transport):
        return True
    if os.geteuid() or is_forwarded() or not server[0].startswith("127."):
        return await asyncio.to_thread(is_other_account, client, server)
    return not await asyncio.to_thread(_may_use_docker, *original_endpoints(request.transport))


def _may_use_docker(client: tuple[str, int], server: tuple[str, int]) -> bool:
    """Return whether a connection comes from root or from a member of the group that may use root's Docker socket."""
    user = owner_of(client, server)
    if user is None:
        return is_from_outside(client, server)
    try:
        account = pwd.getpwuid(user) if user else None
        return account is None or grp.getgrnam(DOCKER_GROUP).gr_gid in os.getgrouplist(account.pw_name, account.pw_gid)
    except KeyError:  # the account or the group does not exist
        return False


def _digest(text: str) -> Digest:
    try:
        return Digest(text)
    except InvalidDigest as err:
        raise errors.digest_invalid(str(err)) from err


def _tags(request: web.Request) -> list[str]:
    """Return the validated tags from a query string such as ``?tag=1.2&tag=latest``."""
    tags = list(dict.fromkeys(request.query.getall("tag", [])))
    for tag in tags:
        if not is_tag(tag):
            raise errors.manifest_invalid(f'"{tag}" is not a valid tag')
    return tags


def _upload_headers(upload: Upload) -> dict[str, str]:
    return {
        "Location": f"/v2/{upload.repository}/blobs/uploads/{upload.id}",
        "Range": f"0-{max(upload.writer.size - 1, 0)}",
        "Docker-Upload-UUID": upload.id,
    }


def _check_range(request: web.Request, upload: Upload) -> None:
    """Check that a chunk begins where the last one ended ("Pushing a blob in chunks")."""
    text = request.headers.get("Content-Range")
    if text is None:
        return
    start, dash, end = text.removeprefix("bytes").strip().partition("/")[0].partition("-")
    if not (dash and start.isdecimal() and end.isdecimal()):
        raise errors.upload_invalid(f'Content-Range must be <start>-<end>, not "{text}"')
    length = int(end) - int(start) + 1
    wrong_length = request.content_length is not None and request.content_length != length
    if int(start) != upload.writer.size or wrong_length:
        raise errors.upload_invalid(f"the next chunk begins at {upload.writer.size}", status=416)


def _stream_response(size: int | None, headers: dict[str, str]) -> web.StreamResponse:
    """Create a streaming response with the given Content-Length, which is None if unknown."""
    response = web.StreamResponse(headers=headers)
    response.content_length = size
    return response


async def _read_bounded(request: web.Request) -> bytes:
    data = bytearray()
    async for chunk in request.content.iter_chunked(_CHUNK_BYTES):
        data += chunk
        if len(data) > MANIFEST_BYTES_MAX:
            raise errors.size_invalid(f"a manifest must not exceed {MANIFEST_BYTES_MAX} bytes")
    return bytes(data)


def _page(request: web.Request, names: Sequence[str]) -> tuple[list[str], dict[str, str]]:
    """Paginate ``names`` by the query parameters ``n`` and ``last``. Return the page and any Link header."""
    last = request.query.get("last", "")
    rest = [name for name in names if name > last] if last else list(names)
    text = request.query.get("n")
    if text is None:
        return rest, {}
    if not text.isdecimal():
        raise errors.RegistryRefusal(400, "PAGINATION_NUMBER_INVALID", f'n must be a number, not "{text}"')
    count = min(int(text), _PAGE_MAX)
    page = rest[:count]
    if not page or len(rest) <= count:
        return page, {}
    query = urlencode({"n": count, "last": page[-1]})
    return page, {"Link": f'<{quote(request.path)}?{query}>; rel="next"'}


@web.middleware
async def _handle_errors(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Convert exceptions to responses with the specification's error body."""
    try:
        return await handler(request)
    except errors.RegistryRefusal as refusal:
        return web.Response(
            status=refusal.status, body=refusal.body(), content_type="application/json", headers=refusal.headers
        )
    except web.HTTPException as err:
        if err.status < 400:
            raise
        code = {404: "NAME_UNKNOWN", 405: "UNSUPPORTED", 413: "SIZE_INVALID"}.get(err.status, "UNSUPPORTED")
        body = {"errors": [{"code": code, "message": err.reason, "detail": None}]}
        return web.Response(status=err.status, body=json.dumps(body).encode(), content_type="application/json")
    except ConnectionError as err:
        log.info("connection closed", extra={"path": request.path, "cause": str(err)})
        return _abort_connection(request)
    except OSError as err:
        log.error("storage failed", extra={"path": request.path, "cause": str(err)})
        if request.writer.output_size:
            return _abort_connection(request)
        text = full_disk.explain(err, f"the registry's storage failed: {err.strerror}")
        failure = errors.RegistryRefusal(500, "UNKNOWN", text)
        return web.Response(status=500, body=failure.body(), content_type="application/json")


def _abort_connection(request: web.Request) -> web.Response:
    """Abort the connection, so that the client cannot mistake a partial response for a complete response."""
    if request.transport is not None:
        request.transport.abort()
    return web.Response(status=500)
