"""Finds all content that an index or manifest refers to, for copying images and for garbage collection."""

from dataclasses import dataclass, field

from knarr.cri_runtime.images.content.blobs import BlobStore
from knarr.cri_runtime.images.errors import InvalidManifest
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import INDEXES, MANIFESTS, Descriptor, Index, parse_document

_DEPTH_MAX = 4


@dataclass
class Content:
    """An index or manifest together with all content that it refers to, directly or indirectly."""

    documents: list[Descriptor] = field(default_factory=list)
    """The manifests and indexes, with children before their parents, which is the order that a push requires."""
    blobs: list[Descriptor] = field(default_factory=list)
    """Configs and layers."""
    missing: list[Descriptor] = field(default_factory=list)
    """The descriptors whose content is not in the store."""

    seen: set[Digest] = field(default_factory=set)
    """The digests of all visited descriptors, including those with missing content."""

    @property
    def digests(self) -> set[Digest]:
        """Digests of the documents and blobs that are in the store."""
        return {descriptor.digest for descriptor in (*self.documents, *self.blobs)}


def content_of(blobs: BlobStore, top: Descriptor) -> Content:
    """Collect all content that is reachable from ``top``. An invalid manifest or index is treated as empty."""
    content = Content()
    _add(content, blobs, top, _DEPTH_MAX)
    return content


def _add(content: Content, blobs: BlobStore, descriptor: Descriptor, depth: int) -> None:
    if descriptor.digest in content.seen:
        return
    content.seen.add(descriptor.digest)
    if descriptor.digest not in blobs:
        content.missing.append(descriptor)
        return
    if descriptor.media_type not in (*INDEXES, *MANIFESTS):
        content.blobs.append(descriptor)
        return
    if depth:
        for child in _children(blobs, descriptor):
            _add(content, blobs, child, depth - 1)
    content.documents.append(descriptor)


def _children(blobs: BlobStore, descriptor: Descriptor) -> tuple[Descriptor, ...]:
    try:
        document = parse_document(blobs.read(descriptor.digest), descriptor.media_type)
    except InvalidManifest:
        return ()
    return document.manifests if isinstance(document, Index) else (document.config, *document.layers)


__all__ = ["Content", "content_of"]
