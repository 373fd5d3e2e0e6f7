"""The data classes that describe the store's images, artifacts and disk usage."""

from dataclasses import dataclass

from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import Descriptor, ImageConfig


@dataclass(frozen=True)
class Layer:
    """One layer of an image."""

    descriptor: Descriptor
    diff_id: Digest
    chain_id: Digest


@dataclass(frozen=True)
class Image:
    """A snapshot of what the store knows about an image."""

    id: Digest
    """The digest of the image's config."""
    repo_tags: tuple[str, ...]
    """The image's fully qualified names of the form ``repository:tag``."""
    repo_digests: tuple[str, ...]
    """The image's names of the form ``repository@digest``."""
    size_bytes: int
    """The total size of the image's unpacked layers."""
    config: ImageConfig
    layers: tuple[Layer, ...]
    """The image's layers, from the bottom up."""
    manifest: Descriptor

    @property
    def is_own(self) -> bool:
        """Whether the image has a tag that was created locally, in which case no registry may have a copy."""
        known = {name.partition("@")[0] for name in self.repo_digests}
        return any(name.rpartition(":")[0] not in known for name in self.repo_tags)


@dataclass(frozen=True)
class Artifact:
    """An OCI artifact, such as a Helm chart, signature or SBOM, which is stored and transferred like an image."""

    manifest: Descriptor
    """The manifest's descriptor, including the artifact type and annotations."""
    names: tuple[str, ...]
    """The artifact's fully qualified names, each with a tag or digest."""
    subject: Digest | None
    """The manifest that this artifact refers to."""
    size_bytes: int
    """The total size of the artifact's blobs."""


@dataclass(frozen=True)
class Removal:
    """The result of a removal: removed names, removed images, freed bytes."""

    untagged: tuple[str, ...] = ()
    deleted: tuple[str, ...] = ()
    freed_bytes: int = 0


@dataclass(frozen=True)
class DiskUsage:
    """The disk space that the store uses."""

    used_bytes: int
    inodes: int
