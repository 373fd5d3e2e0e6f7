"""Gives a new cluster the images and the build cache of another state directory, without writing to that directory.

Blobs never change, so the new store links to them. The catalog and the records of the build cache are copied. Unpacked
layers and cache mounts are not shared, because a runtime changes them: it unpacks a layer when it first needs it.
"""

import os
import shutil
from contextlib import suppress
from pathlib import Path

STORE = Path("cri", "images")
CATALOG, BLOBS, BUILD_CACHE = "catalog.json", "blobs", "build-cache"


def share_images(source_dir: Path, target_dir: Path) -> None:
    """Create the image store of the state directory ``target_dir`` from that of ``source_dir``, if it has one."""
    source, target = source_dir.absolute() / STORE, target_dir / STORE
    if not os.access(source / CATALOG, os.R_OK):
        return
    target.mkdir(mode=0o700, parents=True)
    shutil.copyfile(source / CATALOG, target / CATALOG)  # first: a running store adds blobs before their image
    (target / BUILD_CACHE).mkdir(mode=0o700)
    for record in (source / BUILD_CACHE).glob("[0-9a-f]*"):
        with suppress(FileNotFoundError):  # it has just been pruned
            shutil.copyfile(record, target / BUILD_CACHE / record.name)
    for directory in (source / BLOBS).iterdir():
        links = target / BLOBS / directory.name
        links.mkdir(mode=0o700, parents=True)
        for blob in directory.iterdir():
            _link(blob, links / blob.name)


def _link(blob: Path, link: Path) -> None:
    """Prefer a hard link, which outlives the original."""
    try:
        os.link(blob, link)
    except FileNotFoundError:
        pass
    except OSError:  # another file system
        link.symlink_to(blob)
