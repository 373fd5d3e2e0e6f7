"""List the referrers of a manifest in a registry, by the referrers API or by the referrers tag schema.

In a registry without the API, clients keep an index of the referrers under the tag ``sha256-<hex of the subject>``.

Source: distribution-spec 1.1, "Listing Referrers", "Referrers Tag Schema" and "Pushing Manifests with Subject".
"""

from urllib.parse import quote

from knarr.cri_runtime.images.client.remote import Remote, read_bounded
from knarr.cri_runtime.images.errors import InvalidManifest, NotInRegistry, RegistryError
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import MANIFEST_BYTES_MAX, OCI_INDEX, Descriptor, Index, dump, parse_document

_TAG_CHARACTERS = 64
_PAGES_MAX = 100
_NO_API = (400, 404, 405, 406, 501)
"""The status codes that indicate a registry without the referrers API. The specification requires 404."""


def referrers_tag(subject: Digest) -> str:
    """Return the fallback tag under which the referrers of ``subject`` are listed, such as ``sha256-<hex>``."""
    return f"{subject.algorithm[:32]}-{subject.hex[:_TAG_CHARACTERS]}"


async def list_referrers(remote: Remote, subject: Digest, artifact_type: str = "") -> list[Descriptor]:
    """List the referrers of ``subject``, optionally filtered by type. Raises RegistryError or InvalidManifest."""
    first = remote.url(f"referrers/{subject}")
    if artifact_type:
        first += f"{'&' if '?' in first else '?'}artifactType={quote(artifact_type, safe='')}"
    url: str | None = first
    referrers: list[Descriptor] = []
    for _ in range(_PAGES_MAX):
        if url is None:
            break
        async with remote.request("GET", url, subject, accept_status=(200, *_NO_API)) as response:
            if response.status in _NO_API:
                referrers = await _by_tag(remote, subject)
                break
            referrers += _entries(await read_bounded(response, MANIFEST_BYTES_MAX))
            links = response.links
            url = remote.absolute(str(links["next"]["url"])) if "next" in links else None
    return [referrer for referrer in referrers if not artifact_type or referrer.artifact_type == artifact_type]


async def _by_tag(remote: Remote, subject: Digest) -> list[Descriptor]:
    headers = {"Accept": OCI_INDEX}
    try:
        async with remote.request(
            "GET", remote.url(f"manifests/{referrers_tag(subject)}"), subject, headers=headers
        ) as response:
            return _entries(await read_bounded(response, MANIFEST_BYTES_MAX))
    except NotInRegistry:
        return []


def _entries(data: bytes) -> list[Descriptor]:
    document = parse_document(data, OCI_INDEX)
    if not isinstance(document, Index):
        raise InvalidManifest("the registry's list of referrers is not an index")
    return [*document.manifests]


async def add_to_referrers_tag(remote: Remote, subject: Digest, referrer: Descriptor, actions: str) -> None:
    """Add a pushed referrer to the index of the referrers tag schema. Raises RegistryError."""
    known = [entry for entry in await _by_tag(remote, subject) if entry.digest != referrer.digest]
    entries = [entry.to_json() for entry in [*known, referrer]]
    data = dump({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": entries})
    if len(data) > MANIFEST_BYTES_MAX:
        raise RegistryError(remote.host, f"{subject} has more referrers than registry {remote.host} can list")
    async with remote.request(
        "PUT",
        remote.url(f"manifests/{referrers_tag(subject)}"),
        subject,
        actions=actions,
        headers={"Content-Type": OCI_INDEX},
        data=data,
        accept_status=(201,),
    ):
        pass
