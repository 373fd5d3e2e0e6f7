"""Download one blob, resuming after lost connections, outages and interrupted pulls.

The data is written to the blob's partial file (``blobs.py``), and each request fetches the missing range. A download
continues for as long as the file grows, and fails after ``Remote.outage_s`` seconds without progress. The partial file
is not trusted: the digest of the complete blob is verified.
"""

from contextlib import ExitStack

lazy import aiohttp

from knarr.concurrency.cancellation import keep_cancellation
from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.images.client.bodies import chunks, encoding_of
from knarr.cri_runtime.images.client.remote import ATTEMPTS, Remote, Retries
from knarr.cri_runtime.images.content.blobs import BlobStore, BlobWriter
from knarr.cri_runtime.images.errors import ContentMismatch, RegistryUnavailable
from knarr.cri_runtime.images.oci.manifest import Descriptor
from knarr.cri_runtime.images.progress import Progress, Report

_CHUNK_BYTES = 1 << 20
"""The largest size of one write. Each write costs a switch to a thread and a progress message."""


class _RangeRefused(Exception):
    """The registry or a proxy did not honor the Range request that resumes a download."""


async def download(blobs: BlobStore, remote: Remote, url: str, blob: Descriptor, report: Report) -> None:
    """Download ``blob`` from ``url`` into the store. Only one download per digest may run at a time.

    Raises RegistryError, ContentMismatch, OSError. After a RegistryError or a cancellation, the next download of the
    blob continues where this one stopped.
    """
    # Every thread is awaited even if the task is canceled: it would otherwise work on the file of the next download.
    with ExitStack() as stack:
        writer = await in_thread(lambda: stack.enter_context(blobs.resume(blob.digest)))
        is_resumed = writer.size > 0
        try:
            await _complete(remote, url, blob, writer, report)
        except ContentMismatch:
            if not is_resumed:
                raise
            writer.restart()  # what an earlier pull left may be damaged
            await _complete(remote, url, blob, writer, report)


async def _complete(remote: Remote, url: str, blob: Descriptor, writer: BlobWriter, report: Report) -> None:
    """Request the missing bytes until the blob is complete, then commit it."""
    retries = Retries(ATTEMPTS)
    furthest = writer.size
    while writer.size < blob.size or not blob.size:
        try:
            with keep_cancellation():
                await _request_rest(remote, url, blob, writer, report)
            break
        except _RangeRefused:
            writer.restart()
        except (aiohttp.ClientError, ConnectionError, TimeoutError) as err:
            if writer.size > furthest:
                retries = Retries(ATTEMPTS)
                furthest = writer.size
            elif (wait_s := retries.next_wait_s(remote.outage_s)) is not None:
                await remote.wait(wait_s, "interrupted the download", err)
            else:
                raise RegistryUnavailable(
                    remote.host,
                    f"{blob.digest}: registry {remote.host} keeps interrupting the download after {writer.size} of "
                    f"{blob.size} bytes ({str(err) or type(err).__name__}); pull again to continue",
                ) from err
    await in_thread(writer.commit, blob.digest, blob.size)


async def _request_rest(remote: Remote, url: str, blob: Descriptor, writer: BlobWriter, report: Report) -> None:
    offset = writer.size
    headers, statuses = ({"Range": f"bytes={offset}-"}, (200, 206, 416)) if offset else ({}, (200, 206))
    async with remote.request("GET", url, blob.digest, headers=headers, accept_status=statuses) as response:
        if offset and not _continues_at(response, offset):
            raise _RangeRefused
        remote.is_downloading = True
        skip = offset if response.status == 200 else 0  # the server ignores ranges and sends the whole blob
        async for data in chunks(response, _CHUNK_BYTES, blob.size):
            chunk = data[skip:]
            skip -= min(skip, len(data))
            if writer.size + len(chunk) > blob.size:
                raise ContentMismatch(f"{blob.digest}: received more than the expected {blob.size} bytes")
            await in_thread(writer.write, chunk)
            report(Progress(blob.digest, "downloading", writer.size, blob.size))
        if writer.size < blob.size and not _claims_whole_blob(response):
            raise ConnectionError("the response ended early")


def _continues_at(response: aiohttp.ClientResponse, offset: int) -> bool:
    """Return whether the response contains either the whole blob or the unencoded range starting at ``offset``."""
    if response.status != 206:
        return response.status == 200
    content_range = response.headers.get("Content-Range", "").lower().removeprefix("bytes").strip()
    return not encoding_of(response) and (not content_range or content_range.startswith(f"{offset}-"))


def _claims_whole_blob(response: aiohttp.ClientResponse) -> bool:
    """Return whether this is a 200 response whose length is explicit, so that truncation would have been detected."""
    return response.status == 200 and (response.content_length is not None or "Transfer-Encoding" in response.headers)
