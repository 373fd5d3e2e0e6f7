"""The table of images and their names, in one small JSON file.

Each change writes a new file, fsyncs it and renames it to ``catalog.json``, so a kill leaves the old table or the new
one. Blobs and snapshots are on disk before the table refers to them, and are removed only after it no longer does.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import INDEXES, Descriptor, parse_descriptor
from knarr.storage.files import replace_file

_VERSION = 1


@dataclass(frozen=True)
class ImageRow:
    """The catalog entry of an image, which records its manifest and whether it was removed while in use."""

    manifest: Descriptor
    removed: bool = False
    tagged_ns: int = 0
    """The time when the image was last tagged, or 0 if that is unknown."""


@dataclass(frozen=True)
class ArtifactRow:
    """The catalog entry of an OCI artifact, or of any manifest that has a ``subject`` field.

    The entry is kept while it has a name or its subject is in the store. The entry for an image's manifest is kept as
    long as the image.
    """

    manifest: Descriptor
    """The manifest's descriptor, including the artifact type and annotations."""
    subject: Digest | None = None


@dataclass(frozen=True)
class NameRow:
    """The catalog entry of an image name, with the image ID and the manifest or index that the name points to."""

    image_id: Digest
    """The image ID, or the manifest digest if the name belongs to an artifact."""
    target: Descriptor


@dataclass(frozen=True)
class Table:
    """All images by id (digest of the config), and all names. Immutable: each change returns a new table.

    Invariant: the target of every name is in ``images`` and not removed, or in ``artifacts``.
    """

    images: Mapping[Digest, ImageRow] = field(default_factory=dict)
    names: Mapping[str, NameRow] = field(default_factory=dict)
    artifacts: Mapping[Digest, ArtifactRow] = field(default_factory=dict)
    """The artifacts, keyed by manifest digest."""

    def names_of(self, image_id: Digest) -> list[str]:
        """The sorted names of an image."""
        return sorted(name for name, row in self.names.items() if row.image_id == image_id)

    def index_digests(self, image_id: Digest) -> list[str]:
        """Return ``REPOSITORY@DIGEST`` for each of the image's tags that points to a multi-platform index."""
        targets = ((name, self.names[name].target) for name in self.names_of(image_id) if "@" not in name)
        return sorted({f"{tag.rpartition(':')[0]}@{top.digest}" for tag, top in targets if top.media_type in INDEXES})

    @property
    def manifests_of_images(self) -> dict[Digest, Digest]:
        """A map from the digests of image manifests and indexes to their image IDs."""
        targets = {row.target.digest: row.image_id for row in self.names.values() if row.image_id in self.images}
        return {row.manifest.digest: image_id for image_id, row in self.images.items()} | targets

    def lacks_part_of(self, other: Table) -> bool:
        """Return whether this table has fewer names, images or artifacts than ``other``."""
        return any(mine < theirs for mine, theirs in zip(self._sizes(), other._sizes(), strict=True))

    def _sizes(self) -> tuple[int, ...]:
        kept = sum(not row.removed for row in self.images.values())
        return len(self.names), len(self.images), kept, len(self.artifacts)

    def with_image(
        self,
        image_id: Digest,
        manifest: Descriptor,
        names: Mapping[str, Descriptor],
        referrers: Iterable[ArtifactRow] = (),
        tagged_ns: int = 0,
    ) -> Table:
        """Return a table with the image and its names added. Other images with these names lose them.

        ``referrers`` contains entries for the image's manifest or index, if they have a ``subject`` field.
        """
        rows = {name: NameRow(image_id, target) for name, target in names.items()}
        # An existing image keeps its manifest, because the new manifest may list differently compressed layers.
        current = self.images.get(image_id, ImageRow(manifest))
        # Earlier releases took an image with a mislabeled config for an artifact. Its names now belong to the image.
        moved = {n: replace(row, image_id=image_id) for n, row in self.names.items() if row.image_id == manifest.digest}
        artifacts = {digest: row for digest, row in self.artifacts.items() if digest != manifest.digest or row.subject}
        artifacts |= {row.manifest.digest: row for row in referrers}
        images = {**self.images, image_id: ImageRow(current.manifest, tagged_ns=tagged_ns or current.tagged_ns)}
        return replace(self, images=images, names={**self.names, **moved, **rows}, artifacts=artifacts)

    def with_artifact(self, row: ArtifactRow, names: Mapping[str, Descriptor]) -> Table:
        """Return a table with the artifact and its names added."""
        digest = row.manifest.digest
        rows = {name: NameRow(digest, target) for name, target in names.items()}
        return replace(self, artifacts={**self.artifacts, digest: row}, names={**self.names, **rows})

    def without_artifacts(self, digests: set[Digest]) -> Table:
        """Return a table without the given artifacts and their names."""
        names = {name: row for name, row in self.names.items() if row.image_id not in digests}
        remaining = {digest: row for digest, row in self.artifacts.items() if digest not in digests}
        return replace(self, artifacts=remaining, names=names)

    def referrers_of(self, subject: Digest) -> list[Descriptor]:
        """The referrers of a manifest, sorted by digest."""
        manifests = [row.manifest for row in self.artifacts.values() if row.subject == subject]
        return sorted(manifests, key=lambda descriptor: descriptor.digest)

    def without_names(self, removed: set[str]) -> Table:
        """Return a table without the given names."""
        return replace(self, names={name: row for name, row in self.names.items() if name not in removed})

    def without_image(self, image_id: Digest, keep_removed: bool) -> Table:
        """Return a table without the image, its names and its artifact entries.

        If ``keep_removed`` is set, the image's row stays and is only marked as removed, so containers can keep using
        the image.
        """
        names = {name: row for name, row in self.names.items() if row.image_id != image_id}
        owners = self.manifests_of_images
        artifacts = {digest: row for digest, row in self.artifacts.items() if owners.get(digest) != image_id}
        images = dict(self.images)
        row = images.pop(image_id)
        if keep_removed:
            images[image_id] = replace(row, removed=True)
        return replace(self, images=images, names=names, artifacts=artifacts)


def load(path: Path) -> Table:
    """Read the catalog, or return an empty table if the file is missing. Raises OSError or ValueError."""
    try:
        body = json.loads(path.read_bytes())
    except FileNotFoundError:
        return Table()
    if body.get("version") != _VERSION:
        raise ValueError(f"{path}: version {body.get('version')} of the catalog is not supported by this release")
    images = {
        Digest(key): ImageRow(parse_descriptor(row["manifest"]), bool(row.get("removed")), row.get("tagged_ns", 0))
        for key, row in body["images"].items()
    }
    names = {
        name: NameRow(Digest(row["image"]), parse_descriptor(row["target"])) for name, row in body["names"].items()
    }
    artifacts = {
        Digest(key): ArtifactRow(parse_descriptor(row["manifest"]), Digest(row["subject"]) if row["subject"] else None)
        for key, row in body.get("artifacts", {}).items()
    }
    return Table(images, names, artifacts)


def save(path: Path, table: Table) -> None:
    """Replace the table durably. Blocks for two fsyncs. Raises OSError."""
    body: dict[str, Any] = {
        "version": _VERSION,
        "images": {
            str(key): {"manifest": row.manifest.to_json(), "removed": row.removed, "tagged_ns": row.tagged_ns}
            for key, row in table.images.items()
        },
        "names": {
            name: {"image": str(row.image_id), "target": row.target.to_json()} for name, row in table.names.items()
        },
        "artifacts": {
            str(key): {"manifest": row.manifest.to_json(), "subject": str(row.subject or "")}
            for key, row in table.artifacts.items()
        },
    }
    replace_file(path, json.dumps(body, sort_keys=True), durable=True)  # with ``indent``, json encodes in Python
