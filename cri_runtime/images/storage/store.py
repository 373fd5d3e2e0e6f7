"""The image store: finds images by name for the rest of the runtime, and provides their root file systems.

On disk below ``root``: ``catalog.json`` (images and their names), ``blobs/`` (manifests, configs and layers as
transferred) and ``snapshots/`` (unpacked layers). An image is added in the order blobs, snapshots, catalog, and removed
in the reverse order. Each step is durable before the next, so a crash or a power failure leaves at most unreferenced
data, which the next sweep removes.
"""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import reduce
from pathlib import Path

from knarr.concurrency.tasks import in_thread, shielded
from knarr.cri_runtime.images.content.blobs import BlobStore
from knarr.cri_runtime.images.content.documents import ImageDocuments
from knarr.cri_runtime.images.content.graph import content_of
from knarr.cri_runtime.images.errors import (
    BlobNotFound,
    ImageHasContainers,
    ImageInUse,
    ImageNotFound,
    InvalidManifest,
    InvalidReference,
    NotAnImage,
)
from knarr.cri_runtime.images.layers.unpack import Limits
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import (
    Descriptor,
    ImageConfig,
    Index,
    Manifest,
    chain_ids,
    parse_config,
    parse_document,
)
from knarr.cri_runtime.images.oci.reference import Reference, normalize
from knarr.cri_runtime.images.progress import Report, ignore_progress
from knarr.cri_runtime.images.storage import catalog
from knarr.cri_runtime.images.storage.image import Artifact, DiskUsage, Image, Layer, Removal
from knarr.cri_runtime.images.storage.lookup import find_artifact, find_image, find_name, find_name_or_pinned
from knarr.cri_runtime.images.storage.snapshots import Snapshots
from knarr.storage.files import make_directory

log = logging.getLogger(__name__)

Hold = Callable[[Iterable[Digest]], Awaitable[None]]


class ImageStore:
    """A directory of images, owned by a single process and event loop. Lookups never block for long."""

    def __init__(self, root: Path, limits: Limits | None = None) -> None:
        """Open or create the store. Raises OSError, and ValueError for a catalog of another release."""
        make_directory(root, 0o700)
        self.root = root
        self.blobs = BlobStore(root)
        self.snapshots = Snapshots(root, self.blobs, limits)
        self.root_sources: list[Callable[[], Iterable[Digest]]] = []
        """Callbacks that return additional digests for garbage collection to keep, such as those of the build cache."""
        self.make_room: Callable[[], None] = lambda: None
        """A callback that frees disk space before a removal, so that the catalog can be rewritten on a full disk."""
        self._catalog = root / "catalog.json"
        self._table = catalog.load(self._catalog)
        self._writing = asyncio.Lock()
        self._sweeping = asyncio.Lock()
        self._pins: dict[Digest, set[str]] = {}
        self._held: Counter[Digest] = Counter()
        self._holders = 0
        self._images: dict[Digest, tuple[ImageConfig, tuple[Layer, ...]]] = {}

    # --- reading

    @property
    def table(self) -> catalog.Table:
        """The current catalog, which is immutable."""
        return self._table

    def get(self, reference: str, removed: bool = False) -> Image:
        """Return the image with this name, ID, or unique ID prefix.

        If ``removed`` is true, a removed image that a container still uses can be found by its ID. Raises
        ImageNotFound, AmbiguousId, and InvalidReference for a text that is neither a name nor an ID.
        """
        return self._image(find_image(self._table, reference, removed))

    def images(self) -> list[Image]:
        """Return all images, newest first, skipping any whose manifest or config is unreadable."""
        rows = self._table.images.items()
        images = [image for image_id, row in rows if not row.removed and (image := self._maybe_image(image_id))]
        return sorted(images, key=lambda image: (image.config.created, image.id), reverse=True)

    def artifacts(self) -> list[Artifact]:
        """Return the artifacts sorted by name, except for unnamed artifacts that are attached to another manifest."""
        rows = self._table.artifacts.items()
        artifacts = [self._artifact(digest) for digest, row in rows if not row.subject or self._table.names_of(digest)]
        return sorted(artifacts, key=lambda artifact: (artifact.names, artifact.manifest.digest))

    def maybe_artifact(self, reference: str) -> Artifact | None:
        """Return the artifact with this name or digest, or None."""
        digest = find_artifact(self._table, reference)
        return None if digest is None else self._artifact(digest)

    def referrers(self, reference: str, artifact_type: str = "") -> list[Descriptor]:
        """Return the OCI referrers of an image or artifact, optionally filtered by artifact type.

        If ``reference`` points to an index, the referrers of both the index and the local image are returned. Raises
        the same errors as :meth:`get`.
        """
        descriptors = [d for subject in self.subjects(reference) for d in self._table.referrers_of(subject)]
        return [d for d in descriptors if not artifact_type or d.artifact_type == artifact_type]

    def referrers_of(self, subject: Digest) -> list[Descriptor]:
        """The referrers of a manifest."""
        return self._table.referrers_of(subject)

    def subjects(self, reference: str) -> list[Digest]:
        """Return the digests of the reference's index, if any, and of its image or artifact manifest."""
        artifact = self.maybe_artifact(reference)
        manifest = artifact.manifest if artifact else self.get(reference).manifest
        return [*dict.fromkeys((self.top(reference, manifest).digest, manifest.digest))]

    def top(self, reference: str, manifest: Descriptor) -> Descriptor:
        """Return the manifest or index that ``reference`` points to, or ``manifest`` if it is not a known name."""
        name = find_name_or_pinned(self._table, reference)
        return self._table.names[name].target if name else manifest

    def target(self, name: Reference) -> Descriptor | None:
        """Return the manifest or index that a fully qualified name points to, or None if the name is unknown."""
        row = self._table.names.get(str(name))
        return row.target if row else None

    async def lower_dirs(self, image_id: str) -> list[Path]:
        """The directories of the image's layers, topmost first, for ``lowerdir=``. Unpack missing layers first.

        ``image_id`` may be any reference. Pin the image first, since a sweep may remove an unused image. Raises as
        :meth:`get`; if layers must be unpacked, also UnsafeLayer, ContentMismatch, BlobNotFound, OSError.
        """
        full_id = find_image(self._table, image_id, removed=True)
        _, layers = self._config_and_layers(full_id)
        await self._unpack(layers)
        return [self.snapshots.path(layer.chain_id) for layer in reversed(layers)]

    def usage(self) -> DiskUsage:
        """Return the disk space and inodes that blobs and unpacked layers use."""
        size, count = self.blobs.usage()
        snapshots = [*self.snapshots.all()]
        return DiskUsage(size + sum(s.size_bytes for s in snapshots), count + sum(s.inodes for s in snapshots))

    # --- pins

    def pin(self, image_id: str, holder: str) -> None:
        """Record that container ``holder`` uses the image. Raises as :meth:`get`.

        Pins are only in memory. After a restart, the owner of the store pins again before it permits removals.
        """
        self._pins.setdefault(find_image(self._table, image_id, removed=True), set()).add(holder)

    def unpin(self, image_id: str, holder: str) -> None:
        """Record that container ``holder`` no longer uses the image. Unknown images and holders are ignored."""
        for key, holders in list(self._pins.items()):
            if key == image_id or image_id in ("", key.hex):
                holders.discard(holder)
                if not holders:
                    del self._pins[key]

    def holders(self, image_id: Digest) -> frozenset[str]:
        """The containers that use the image."""
        return frozenset(self._pins.get(image_id, ()))

    # --- writing

    @asynccontextmanager
    async def holding(self, digests: Iterable[Digest] = ()) -> AsyncIterator[Hold]:
        """Protect ``digests``, and everything that is stored during the block, from garbage collection.

        To add an image, enter the block before first reading the store, and leave it once the image is added. The
        context manager yields an async function that protects further digests. Call that function before checking
        whether they exist.
        """
        held: list[Digest] = []

        async def hold(extra: Iterable[Digest]) -> None:
            async with self._sweeping:  # wait for a running sweep, which may have decided to remove them
                batch = [*extra]
                held.extend(batch)
                self._held.update(batch)

        self._holders += 1
        try:
            await hold(digests)
            yield hold
        finally:
            self._holders -= 1
            self._held.subtract(held)
            self._held += Counter()  # drop counts of zero
            if not self._holders:
                self.blobs.fresh.clear()
                self.snapshots.fresh.clear()

    async def add(
        self, manifest: Descriptor, names: Mapping[str, Descriptor], report: Report = ignore_progress
    ) -> Image:
        """Unpack the image of a stored manifest and add it under full names.

        ``names`` maps each name to the manifest or index behind it. The caller protects the blobs with :meth:`holding`.
        Raises InvalidManifest, UnsafeLayer, ContentMismatch, BlobNotFound, OSError. After an error, the catalog is
        unchanged.
        """
        document = parse_document(self.blobs.read(manifest.digest), manifest.media_type)
        if not isinstance(document, Manifest):
            raise InvalidManifest(f"{manifest.digest} is an index, not an image")
        if document.artifact_type:
            raise NotAnImage(min(names, default=manifest.digest), document.artifact_type)
        image_id = document.config.digest
        layers = self._read_layers(document)
        async with self.holding([manifest.digest, image_id, *_layer_digests(layers)]):
            await self._unpack(layers, report)
            referrers = self._with_subject({manifest, *names.values()})
            await self._commit(lambda table: table.with_image(image_id, manifest, names, referrers, _tag_time(names)))
        return self._image(image_id)

    def _with_subject(self, documents: Iterable[Descriptor]) -> list[catalog.ArtifactRow]:
        """Return catalog entries for the documents that have a ``subject`` field."""
        parsed = (
            (descriptor, parse_document(self.blobs.read(descriptor.digest), descriptor.media_type))
            for descriptor in documents
        )
        return [_row(descriptor, document) for descriptor, document in parsed if document.subject]

    async def add_config(self, config: ImageConfig, layers: Sequence[Descriptor], names: Iterable[str]) -> Image:
        """Create an image from a config and stored layers, and add it under the fully qualified ``names``.

        The caller must protect the layers from garbage collection with :meth:`holding`. Raises the same errors as
        :meth:`add`.
        """
        documents = ImageDocuments.of(config, layers)
        descriptor = documents.descriptor
        async with self.holding(documents.blobs):
            row = self._table.images.get(documents.image_id)
            is_synced = row is not None and row.manifest == descriptor  # as after a build in which all steps are cached
            if not (is_synced and documents.are_in(self.blobs)):
                await in_thread(documents.put, self.blobs)
            return await self.add(descriptor, dict.fromkeys(names, descriptor))

    async def put_config(self, config: ImageConfig, layers: Sequence[Descriptor]) -> Descriptor:
        """Store a config and a manifest for stored layers, without adding an image to the catalog.

        The caller must protect the layers from garbage collection with :meth:`holding`. Raises OSError.
        """
        documents = ImageDocuments.of(config, layers)
        await in_thread(documents.put, self.blobs)
        return documents.descriptor

    async def add_artifact(self, manifest: Descriptor, names: Mapping[str, Descriptor]) -> Artifact:
        """Add a stored artifact to the catalog under ``names``, which may be empty.

        The caller must protect its blobs from garbage collection with :meth:`holding`. Raises InvalidManifest,
        BlobNotFound or OSError.
        """
        document = parse_document(self.blobs.read(manifest.digest), manifest.media_type)
        row = _row(manifest, document)
        await self._commit(lambda table: table.with_artifact(row, names))
        return self._artifact(manifest.digest)

    async def tag(self, source: str, target: str) -> None:
        """Add a name to an image or artifact. Raises as :meth:`get`, and InvalidReference for ``target``."""
        name = normalize(target)
        if name.digest:
            raise InvalidReference(f'"{target}" has a digest, which a tag must not have')
        artifact = find_artifact(self._table, source)
        if artifact is not None:
            await self.name(artifact, {str(name): self._table.artifacts[artifact].manifest})
            return
        image_id = find_image(self._table, source)
        await self.name(image_id, {str(name): self.top(source, self._table.images[image_id].manifest)})

    async def name(self, image_id: Digest, names: Mapping[str, Descriptor]) -> None:
        """Add full names to an image or artifact of the store. Raises ImageNotFound if it was removed meanwhile."""

        def change(table: catalog.Table) -> catalog.Table:
            if image_id in table.artifacts:
                return table.with_artifact(table.artifacts[image_id], names)
            if image_id not in table.images or table.images[image_id].removed:
                raise ImageNotFound(image_id)
            return table.with_image(image_id, table.images[image_id].manifest, names, tagged_ns=_tag_time(names))

        await self._commit(change)

    async def remove(self, reference: str, force: bool = False) -> Removal:
        """Remove an image name, and also the image if that was its last tag, like ``docker rmi``.

        Raises ImageInUse if a container uses the image, or if ``reference`` is the ID of an image with several tags.
        ``force`` overrides both checks, but keeps the content of an image that is in use.
        """
        removal = Removal()

        def change(table: catalog.Table) -> catalog.Table:  # use the newest table: another removal may be running
            nonlocal removal
            table, removal = self._without(table, reference, force)
            return table

        await self._commit(change)
        return replace(removal, freed_bytes=await self.sweep()) if removal.deleted else removal

    def _without(self, table: catalog.Table, reference: str, force: bool) -> tuple[catalog.Table, Removal]:
        name = find_name(self._table, reference)
        artifact = self.maybe_artifact(reference)
        if artifact is not None:
            if name is not None and any("@" not in other and other != name for other in artifact.names):
                return table.without_names({name}), Removal((name,))
            digest = artifact.manifest.digest
            return table.without_artifacts({digest}), Removal(artifact.names, (digest,))
        image = self.get(reference)
        tags = set(image.repo_tags)
        if name is not None and tags - {name}:
            return table.without_names({name}), Removal((name,))
        if name is None and len(tags) > 1 and not force:
            raise ImageInUse(
                f"{image.id.hex[:12]} has several names ({', '.join(sorted(tags))}); remove them, or force the removal"
            )
        holders = self.holders(image.id)
        if holders and not force:
            users = ", ".join(sorted(holder[:12] for holder in holders))
            if len(holders) > 1:
                raise ImageHasContainers(f'containers {users} use "{reference}"; remove them first')
            raise ImageHasContainers(f'container {users} uses "{reference}"; remove it first')
        names = (*image.repo_tags, *image.repo_digests)
        return table.without_image(image.id, True), Removal(names, () if holders else (image.id,))

    async def untag(self, reference: str) -> Removal:
        """Remove a name and keep its image. Raises ImageNotFound."""
        name = find_name(self._table, reference) or ""

        def change(table: catalog.Table) -> catalog.Table:
            if name not in table.names:
                raise ImageNotFound(reference)
            return table.without_names({name})

        await self._commit(change)
        return Removal((name,))

    async def remove_image(self, image: Image) -> Removal:
        """Remove an image with all its names. If a container uses it, its content stays until it is unpinned."""
        in_use = bool(self.holders(image.id))
        if image.id in self._table.images:
            await self._commit(lambda t: t.without_image(image.id, True) if image.id in t.images else t)
        freed = await self.sweep()
        return Removal((*image.repo_tags, *image.repo_digests), () if in_use else (image.id,), freed)

    async def prune(self, unused: bool = False, among: Collection[str] = ()) -> Removal:
        """Remove untagged images that no container uses, and free their disk space.

        If ``unused`` is set, tagged images are removed too. If ``among`` is not empty, only those image IDs are
        considered.
        """
        pruned: list[Image] = []

        def change(table: catalog.Table) -> catalog.Table:  # use the newest table: images may have become used
            images = [image for image in self.images() if not among or image.id in among]
            pruned[:] = [i for i in images if not self.holders(i.id) and (unused or not i.repo_tags)]
            return reduce(lambda remaining, image: remaining.without_image(image.id, True), pruned, table)

        await self._commit(change)
        names = tuple(name for image in pruned for name in (*image.repo_tags, *image.repo_digests))
        return Removal(names, tuple(image.id for image in pruned), await self.sweep())

    async def sweep(self) -> int:
        """Remove blobs and snapshots that nothing refers to, and return the bytes freed.

        A sweep runs to completion even if the caller is canceled. Otherwise a task that waits for it could start to
        use files that its thread is still removing.
        """
        return await shielded(self._sweep())

    # --- internals

    async def _sweep(self) -> int:
        async with self._sweeping:
            await self._forget_removed()
            await self._forget_referrers()
            keep = self._roots()
            return await in_thread(lambda: self.snapshots.sweep(keep) + self.blobs.sweep(keep))

    async def _forget_removed(self) -> None:
        removed = {key: row for key, row in self._table.images.items() if row.removed and not self._pins.get(key)}
        for key, row in removed.items():
            await self._forget(key, row)
        self._images = {key: parsed for key, parsed in self._images.items() if key in self._table.images}

    async def _forget(self, key: Digest, row: catalog.ImageRow) -> None:
        """Delete a removed image's catalog entry, unless the image was added again or a container now uses it."""
        await self._commit(lambda t: t.without_image(key, False) if t.images.get(key) == row else t)
        if self._pins.get(key):
            await self._commit(lambda t: replace(t, images={key: row, **t.images}))

    async def _forget_referrers(self) -> None:
        """Remove referrers whose subject is no longer in the store, recursively."""
        if not self._table.artifacts:
            return
        named = {row.image_id for row in self._table.names.values()}
        rows = self._table.artifacts
        stored = self._kept_by_names()
        images = self._table.manifests_of_images
        reachable = {
            digest for digest, row in rows.items() if digest in named or digest in images or row.subject is None
        }
        while found := {d for d, row in rows.items() if d not in reachable and row.subject in stored | reachable}:
            reachable |= found
        orphans = set(rows) - reachable - set(self._held) - self.blobs.fresh
        if orphans:
            await self._commit(lambda table: table.without_artifacts(orphans))

    def _roots(self) -> set[Digest]:
        keep = self._kept_by_names()
        for row in self._table.artifacts.values():
            keep |= content_of(self.blobs, row.manifest).digests
        return keep

    def _kept_by_names(self) -> set[Digest]:
        keep = set(self._held)
        for image_id, row in self._table.images.items():
            keep |= {image_id, row.manifest.digest, *_layer_digests(self._config_and_layers(image_id)[1])}
        for target in {row.target for row in self._table.names.values()}:
            keep |= {target.digest, *content_of(self.blobs, target).digests}
        for source in self.root_sources:
            keep.update(source())
        return keep

    async def _commit(self, change: Callable[[catalog.Table], catalog.Table]) -> None:
        """Apply ``change`` to the newest table, and save the result before it becomes visible.

        A commit runs to completion even if the caller is canceled. Otherwise the next commit could write at the same
        time, and the file could differ from the table in memory.
        """
        await shielded(self._change(change))

    async def _change(self, change: Callable[[catalog.Table], catalog.Table]) -> None:
        async with self._writing:
            table = change(self._table)
            if table != self._table:
                if table.lacks_part_of(self._table):
                    await in_thread(self.make_room)
                await in_thread(catalog.save, self._catalog, table)
                self._table = table

    async def _unpack(self, layers: tuple[Layer, ...], report: Report = ignore_progress) -> None:
        chain: list[Digest] = []
        for layer in layers:
            chain.append(layer.chain_id)
            if not self.snapshots.is_usable(layer.chain_id):
                await self.snapshots.ensure(layer.descriptor.digest, layer.diff_id, chain, report=report)

    def _artifact(self, digest: Digest) -> Artifact:
        row = self._table.artifacts[digest]
        blobs = content_of(self.blobs, row.manifest).blobs
        return Artifact(
            row.manifest, tuple(self._table.names_of(digest)), row.subject, sum(blob.size for blob in blobs)
        )

    def _maybe_image(self, image_id: Digest) -> Image | None:
        try:
            return self._image(image_id)
        except (BlobNotFound, InvalidManifest) as err:
            log.error("image cannot be read: pull it again", extra={"image": image_id, "cause": str(err)})
            return None

    def _image(self, image_id: Digest) -> Image:
        config, layers = self._config_and_layers(image_id)
        names = self._table.names_of(image_id)
        snapshots = [self.snapshots.get(layer.chain_id) for layer in layers]
        return Image(
            id=image_id,
            repo_tags=tuple(name for name in names if "@" not in name),
            repo_digests=tuple(name for name in names if "@" in name),
            size_bytes=sum(
                s.size_bytes if s else layer.descriptor.size for s, layer in zip(snapshots, layers, strict=True)
            ),
            config=config,
            layers=layers,
            manifest=self._table.images[image_id].manifest,
        )

    def _config_and_layers(self, image_id: Digest) -> tuple[ImageConfig, tuple[Layer, ...]]:
        if image_id not in self._images:
            row = self._table.images[image_id]
            document = parse_document(self.blobs.read(row.manifest.digest), row.manifest.media_type)
            if not isinstance(document, Manifest):
                raise BlobNotFound(f"{row.manifest.digest} is not an image manifest")
            self._images[image_id] = (self._read_config(image_id), self._read_layers(document))
        return self._images[image_id]

    def _read_config(self, image_id: Digest) -> ImageConfig:
        return parse_config(self.blobs.read(image_id))

    def _read_layers(self, document: Manifest) -> tuple[Layer, ...]:
        config = self._read_config(document.config.digest)
        if len(config.diff_ids) != len(document.layers):
            raise InvalidManifest(
                f"invalid image: the manifest has {len(document.layers)} layers, its config {len(config.diff_ids)}"
            )
        rows = zip(document.layers, config.diff_ids, chain_ids(config.diff_ids), strict=True)
        return tuple(Layer(*row) for row in rows)


def _tag_time(names: Iterable[str]) -> int:
    return time.time_ns() if any("@" not in name for name in names) else 0


def _row(manifest: Descriptor, document: Manifest | Index) -> catalog.ArtifactRow:
    described = replace(manifest, artifact_type=artifact_type_of(document), annotations=document.annotations)
    return catalog.ArtifactRow(described, document.subject.digest if document.subject else None)


def artifact_type_of(document: Manifest | Index) -> str:
    """Return the artifact type as the referrers API reports it, falling back to the config's media type."""
    return document.artifact_type or (document.config.media_type if isinstance(document, Manifest) else "")


def _layer_digests(layers: tuple[Layer, ...]) -> list[Digest]:
    return [digest for layer in layers for digest in (layer.descriptor.digest, layer.chain_id)]
