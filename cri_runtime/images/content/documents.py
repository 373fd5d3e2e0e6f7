"""Serializes and stores the config and manifest of a locally created image."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from knarr.cri_runtime.images.content.blobs import BlobStore
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import (
    DOCKER_LAYER,
    OCI_CONFIG,
    OCI_LAYER,
    OCI_MANIFEST,
    Descriptor,
    ImageConfig,
    Manifest,
)


@dataclass(frozen=True)
class ImageDocuments:
    """An image's id, the descriptor of its manifest, and the content of both documents by digest."""

    image_id: Digest
    descriptor: Descriptor
    blobs: Mapping[Digest, bytes]

    @classmethod
    def of(cls, config: ImageConfig, layers: Sequence[Descriptor]) -> ImageDocuments:
        """Serialize an image config, and create the manifest that refers to the config and the layers."""
        config_data = config.to_bytes()
        image_id = Digest.of(config_data)
        config_descriptor = Descriptor(OCI_CONFIG, image_id, len(config_data))
        manifest_data = Manifest(OCI_MANIFEST, config_descriptor, tuple(map(_as_oci, layers))).to_bytes()
        descriptor = Descriptor(OCI_MANIFEST, Digest.of(manifest_data), len(manifest_data))
        return cls(image_id, descriptor, {image_id: config_data, descriptor.digest: manifest_data})

    def are_in(self, store: BlobStore) -> bool:
        """Return whether the store contains intact copies of the config and the manifest."""
        try:
            return all(store.path(digest).read_bytes() == data for digest, data in self.blobs.items())
        except OSError:
            return False

    def put(self, store: BlobStore) -> None:
        """Write the config and the manifest to the store durably. Raises OSError."""
        for data in self.blobs.values():
            store.put(data)


def _as_oci(layer: Descriptor) -> Descriptor:
    """Convert a layer's Docker media type to OCI, because other tools reject manifests that mix the two."""
    return replace(layer, media_type=f"{OCI_LAYER}+gzip") if layer.media_type == f"{DOCKER_LAYER}.gzip" else layer
