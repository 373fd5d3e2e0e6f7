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
    """Digest of the config."""
    repo_tags: tuple[str, ...]
    """Full names with a tag."""
    repo_digests: tuple[str, ...]
    """Full names with the digest in a registry."""
    size_bytes: int
    """Unpacked bytes of all layers."""
    config: ImageConfig
    layers: tuple[Layer, ...]
    """Lowest first."""
    manifest: Descriptor

    @property
    def is_own(self) -> bool:
        """Whether a name of the image did not come from a registry.

        The image was then built, loaded or tagged here, and may be the only copy.
        """
        known = {name.partition("@")[0] for name in self.repo_digests}
        return any(name.rpartition(":")[0] not in known for name in self.repo_tags)


@dataclass(frozen=True)
class Artifact:
    """Content that is stored and transferred like an image but is not one, such as a chart, a signature or an SBOM."""

    manifest: Descriptor
    """With its artifact type and annotations."""
    names: tuple[str, ...]
    """Full names, with a tag or digest."""
    subject: Digest | None
    """The manifest that this artifact refers to."""
    size_bytes: int
    """Total size of its blobs."""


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
