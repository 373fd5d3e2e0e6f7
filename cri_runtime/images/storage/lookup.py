"""Find images and artifacts in the catalog by name, by id, or by a unique prefix of the id.

This module is pure (it does no I/O).
"""

import re

from knarr.cri_runtime.images.errors import AmbiguousId, ImageNotFound, InvalidReference, NotAnImage
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.reference import parse
from knarr.cri_runtime.images.storage.catalog import Table

_ID_PREFIX = re.compile(r"(?:sha256:)?([0-9a-f]{1,64})\Z")


def find_name(table: Table, reference: str) -> str | None:
    """Return the fully qualified form of ``reference``, or None if the catalog does not contain that name."""
    try:
        name = parse(reference)
    except InvalidReference:
        return None
    if name.digest and name.tag:
        name = name.by_digest(name.digest)
    full = str(name.with_default_tag())
    return full if full in table.names else None


def find_name_or_pinned(table: Table, reference: str) -> str | None:
    """Look up an image name. REPOSITORY@DIGEST also matches a tag in that repository that points to the digest.

    This is needed for images loaded from an archive, which usually have only tags in the catalog.
    """
    if (name := find_name(table, reference)) or "@" not in reference:
        return name
    pinned = parse(reference)
    tags = (tag for tag, row in table.names.items() if row.target.digest == pinned.digest)
    return min((tag for tag in tags if parse(tag).name == pinned.name), default=None)


def find_artifact(table: Table, reference: str) -> Digest | None:
    """Find an artifact by name, digest, or a unique prefix of its digest that is not also the prefix of an image id."""
    name = find_name(table, reference)
    if name is not None:
        digest = table.names[name].image_id
        return digest if digest in table.artifacts else None
    match = _ID_PREFIX.match(reference)
    artifacts = table.artifacts.keys() - table.manifests_of_images
    matches = [d for d in artifacts if match and d.hex.startswith(match[1])]
    is_image = any(match and i.hex.startswith(match[1]) for i in table.images)
    return matches[0] if len(matches) == 1 and not is_image else None


def find_image(table: Table, reference: str, removed: bool = False) -> Digest:
    """Find an image by name, ID, or unique ID prefix.

    If ``removed`` is true, removed images that a container still uses are found too. Raises ImageNotFound, AmbiguousId,
    NotAnImage, and InvalidReference for a text that is neither a name nor an ID.
    """
    for image_id, row in table.images.items():
        if reference in (image_id, image_id.hex) and (removed or not row.removed):
            return image_id
    for manifest, image_id in table.manifests_of_images.items():
        if reference == manifest and not table.images[image_id].removed:
            return image_id
    name = find_name_or_pinned(table, reference)
    if name is not None and table.names[name].image_id in table.images:
        return table.names[name].image_id
    artifact = find_artifact(table, reference)
    if artifact is not None:
        raise NotAnImage(reference, table.artifacts[artifact].manifest.artifact_type or "unknown")
    return _by_prefix(table, reference)


def _by_prefix(table: Table, reference: str) -> Digest:
    match = _ID_PREFIX.match(reference)
    if match is None:
        parse(reference)  # raises InvalidReference for a text that cannot be a name either
        raise ImageNotFound(reference)
    matches = [i for i, row in table.images.items() if i.hex.startswith(match[1]) and not row.removed]
    if len(matches) > 1:
        raise AmbiguousId(f'"{reference}" is a prefix of the IDs of {len(matches)} images; specify more digits')
    if not matches:
        raise ImageNotFound(reference)
    return matches[0]
