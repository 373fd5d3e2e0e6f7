"""Copies images and the build cache between state directories, snapshots and backups, without writing to the source.

Blobs never change, so the new store links to them. The catalog and the records of the build cache are copied. Unpacked
layers and cache mounts are not shared, because a runtime changes them: it unpacks a layer when it first needs it.
"""

import os
import shutil
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from knarr.containers.image_names import familiar
from knarr.cri_runtime.images.errors import ImageError
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import Descriptor, Manifest, parse_document
from knarr.cri_runtime.images.storage import catalog
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.backup.checksums import Checksum, Damaged, verify_files

STORE = Path("cri", "images")
CATALOG = "catalog.json"
BLOBS = "blobs"
BUILD_CACHE = "build-cache"


def share_images(source_dir: Path, target_dir: Path, is_independent: bool = False, kept: Collection[str] = ()) -> None:
    """Copy the images and the build cache from one state directory to another, linking blobs where possible.

    No runtime may be running in ``target_dir``. If both directories use an image name, the source wins, unless the name
    is in ``kept``. If ``is_independent`` is true, no symlinks to the source are created. Raises Damaged, OSError.
    """
    source, target = source_dir.absolute() / STORE, target_dir / STORE
    if not (source / CATALOG).exists():
        return
    target.mkdir(mode=0o700, parents=True, exist_ok=True)
    if (target / CATALOG).exists():  # first: a running store adds blobs before their image
        catalog.save(target / CATALOG, _merge(read_catalog(target_dir), read_catalog(source_dir), kept))
    else:
        shutil.copyfile(source / CATALOG, target / CATALOG)
    (target / BUILD_CACHE).mkdir(mode=0o700, exist_ok=True)
    for record in (source / BUILD_CACHE).glob("[0-9a-f]*"):
        with suppress(FileNotFoundError):  # it has just been pruned
            shutil.copyfile(record, target / BUILD_CACHE / record.name)
    for directory in (source / BLOBS).glob("*"):
        links = target / BLOBS / directory.name
        links.mkdir(mode=0o700, parents=True, exist_ok=True)
        for blob in directory.iterdir():
            _link(blob, links / blob.name, is_independent)


def read_catalog(directory: Path) -> catalog.Table:
    """Read the image catalog of a state directory. A missing catalog counts as empty. Raises Damaged, OSError."""
    try:
        return catalog.load(path := directory / STORE / CATALOG)
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError, ImageError) as err:
        raise Damaged(f"{path} is not a valid catalog of images: {err}") from err


def blob_path(digest: Digest) -> Path:
    """The file of a blob, relative to the state directory."""
    return STORE / BLOBS / digest.algorithm / digest.hex


def required_blobs(directory: Path, manifest: Descriptor) -> dict[str, Checksum]:
    """Return the paths and checksums of an image's config and layers. Raises Damaged, OSError."""

    def checksums(*blobs: Descriptor) -> dict[str, Checksum]:
        return {str(blob_path(blob.digest)): {"size": blob.size, "digest": str(blob.digest)} for blob in blobs}

    verify_files(directory, checksums(manifest))
    try:
        document = parse_document((directory / blob_path(manifest.digest)).read_bytes(), manifest.media_type)
    except ImageError as err:
        raise Damaged(f"{blob_path(manifest.digest)} is not a manifest: {err}") from err
    return checksums(document.config, *document.layers) if isinstance(document, Manifest) else {}


def check_images(directory: Path, should_hash: bool = False) -> None:
    """Raise CtlError if an image's blob is missing or truncated. ``should_hash`` also verifies the digests."""
    table = read_catalog(directory)
    verified = set[str]()
    for image_id, row in table.images.items():
        try:
            blobs = {} if row.removed else required_blobs(directory, row.manifest)
            verify_files(directory, blobs, lambda name: should_hash and name not in verified)
        except Damaged as err:
            image = next(map(familiar, table.names_of(image_id)), image_id.hex[:12])
            raise CtlError(f"the image {image} is damaged ({err}): remove it with 'ctl image rm {image}'") from err
        verified.update(blobs)


def _merge(table: catalog.Table, added: catalog.Table, kept: Collection[str]) -> catalog.Table:
    images = {**table.images, **{key: row for key, row in added.images.items() if not row.removed}}
    names = {**table.names, **{name: row for name, row in added.names.items() if name not in kept}}
    return catalog.Table(images, names, {**table.artifacts, **added.artifacts})


def _link(blob: Path, link: Path, is_independent: bool) -> None:
    """Hard-link a blob. If that fails, copy it if ``is_independent`` is true, and create a symlink otherwise."""
    if os.path.lexists(link):
        return
    with suppress(FileNotFoundError):  # it has just been removed
        original = blob.resolve(strict=True)
        try:
            os.link(original, link)
        except OSError:  # another file system
            if is_independent:
                shutil.copyfile(original, link)
            else:
                link.symlink_to(original)
