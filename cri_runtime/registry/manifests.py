"""Parses the parts of an OCI manifest that the registry needs. This module is pure (it does no I/O)."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from knarr.cri_runtime.images.errors import InvalidManifest
from knarr.cri_runtime.images.oci import schemas
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import (
    EMPTY_JSON,
    INDEXES,
    MANIFEST_BYTES_MAX,
    OCI_INDEX,
    Descriptor,
    dump,
    list_in,
    object_in,
    parse_descriptor,
)
from knarr.cri_runtime.registry import errors
from knarr.formats import go_json

_MEDIA_TYPE = re.compile(r"[\w!#$&^.+-]+/[\w!#$&^.+-]+\Z", re.ASCII)
"""Matches a media type, as defined in RFC 6838, section 4.2."""


@dataclass(frozen=True)
class ManifestInfo:
    """The parts of a manifest or index that the registry needs."""

    media_type: str
    blobs: tuple[Digest, ...] = ()
    """The digests of the config and the layers, except for layers that are stored at external URLs."""
    manifests: tuple[Digest, ...] = ()
    subject: Digest | None = None
    artifact_type: str = ""
    annotations: dict[str, str] = field(default_factory=dict)


def read_manifest(data: bytes, content_type: str) -> ManifestInfo:
    """Read a manifest. Raises MANIFEST_INVALID and SIZE_INVALID."""
    if len(data) > MANIFEST_BYTES_MAX:
        raise errors.size_invalid(f"a manifest must not exceed {MANIFEST_BYTES_MAX} bytes")
    try:
        body = go_json.loads(data, schemas.DOCUMENT)
    except ValueError:
        raise errors.manifest_invalid("the manifest is not JSON") from None
    if not isinstance(body, dict):
        raise errors.manifest_invalid("the manifest is not a JSON object")
    stated = body.get("mediaType") or ""
    if stated and not (isinstance(stated, str) and _MEDIA_TYPE.match(stated)):
        raise errors.manifest_invalid("mediaType is not a valid media type")
    if stated and content_type and stated != content_type:
        raise errors.manifest_invalid(f"the manifest has the media type {stated}, but the request has {content_type}")
    try:
        return _read(body, stated or content_type)
    except InvalidManifest as err:
        raise errors.manifest_invalid(str(err)) from err


def _read(body: dict[str, Any], media_type: str) -> ManifestInfo:
    config = body.get("config")
    artifact_type = body.get("artifactType") or (config.get("mediaType") if isinstance(config, dict) else "") or ""
    return ManifestInfo(
        media_type,
        tuple(_blobs(body)) if media_type not in INDEXES else (),
        tuple(d.digest for d in map(parse_descriptor, list_in(body, "manifests"))),
        parse_descriptor(body["subject"]).digest if body.get("subject") else None,
        "" if artifact_type == EMPTY_JSON else str(artifact_type),
        {str(k): str(v) for k, v in object_in(body, "annotations").items()},
    )


def _blobs(body: dict[str, Any]) -> Iterator[Digest]:
    entries = [body["config"]] if body.get("config") else []
    for entry in [*entries, *(list_in(body, "layers") or list_in(body, "blobs"))]:
        descriptor = parse_descriptor(entry)
        if not entry.get("urls"):
            yield descriptor.digest


def referrers_index(descriptors: list[Descriptor]) -> bytes:
    """The response body of the referrers API: an image index."""
    manifests = [descriptor.to_json() for descriptor in descriptors]
    return dump({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": manifests})
