"""Download the URLs of ADD into blobs of the store."""

from email.utils import parsedate_to_datetime
from urllib.parse import unquote, urlsplit

lazy import aiohttp

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.build.errors import BuildError
from knarr.cri_runtime.build.request import Download
from knarr.cri_runtime.images.client.bodies import chunks
from knarr.cri_runtime.images.client.remote import Session
from knarr.cri_runtime.images.errors import ContentMismatch, InvalidDigest, RegistryError
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.formats.redaction import redact
from knarr.network.http_proxy import split_login

_CHUNK_BYTES = 1 << 20
_COMPRESSED_SUFFIXES = (".gz", ".tgz", ".taz", ".svgz")


def is_url(source: str) -> bool:
    """Whether a source of ADD is a URL to download."""
    return source.startswith(("http://", "https://"))


async def download(session: Session, store: ImageStore, url: str, checksum: str = "") -> Download:
    """Download ``url``, unless the store has a blob with the given ``checksum``.

    The caller protects new blobs by :meth:`ImageStore.holding`. Raises BuildError, ContentMismatch, OSError.
    """
    expected = _digest(checksum)
    try:
        url, login = split_login(url)
        parts = urlsplit(url)
    except ValueError as err:
        raise BuildError(0, f"{redact(url)} is not a valid URL") from err
    host = parts.netloc

    def headers_for(target: str) -> dict[str, str]:
        return {"Authorization": login.basic} if login and urlsplit(target)[:2] == parts[:2] else {}

    name = unquote(parts.path.rstrip("/").rpartition("/")[2])
    if expected is not None and expected in store.blobs:
        return Download(name, expected, 0)
    try:
        async with await session.send("GET", url, headers=headers_for) as response:
            if response.status != 200:
                reason = redact(response.reason or "", login.secrets if login else ())
                raise BuildError(0, f"{url}: {host} returned {response.status} {reason}")
            # Some servers send Content-Encoding for a file that is itself compressed. Keep such a file compressed.
            is_compressed = name.lower().endswith(_COMPRESSED_SUFFIXES)
            content = response.content.iter_chunked(_CHUNK_BYTES) if is_compressed else chunks(response, _CHUNK_BYTES)
            with store.blobs.writer() as writer:
                async for chunk in content:
                    await in_thread(writer.write, chunk)
                try:
                    digest = await in_thread(writer.commit, expected)
                except ContentMismatch as err:
                    raise ContentMismatch(f"{url}: --checksum: {err}") from err
            return Download(name, digest, _parse_last_modified(response.headers.get("Last-Modified", "")))
    except (aiohttp.ClientError, TimeoutError) as err:
        raise BuildError(0, f"{url}: {host} did not respond ({err})") from err
    except RegistryError as err:
        raise BuildError(0, str(err)) from err


def _digest(text: str) -> Digest | None:
    try:
        return Digest(text) if text else None
    except InvalidDigest as err:
        raise BuildError(0, f"--checksum: {err}") from err


def _parse_last_modified(text: str) -> int:
    try:
        return max(int(parsedate_to_datetime(text).timestamp()), 0)
    except ValueError, TypeError, OverflowError:
        return 0
