"""Verifies a snapshot's checksums before a cluster starts from it.

Snapshots from earlier releases have no checksums. Their images and store are still verified, but their volume archives
are only checked for completeness.
"""

import os
from pathlib import Path

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.backup.checksums import Checksum, Damaged, verify_files
from knarr.ctl.testkit.snapshots.metadata import VOLUMES, Snapshot, save_advice
lazy from knarr.ctl.local.backup.images import CATALOG, STORE, read_catalog, required_blobs
lazy from knarr.ctl.local.backup.volume_archives import check_archive

LARGE_BYTES = 16 << 20


def verify_snapshot(directory: Path, snapshot: Snapshot, user_dir: Path) -> None:
    """Raise CtlError if the snapshot is damaged. ``user_dir`` is the user's state directory. Raises OSError."""

    def should_hash(name: str) -> bool:
        # The cluster uses the user's copy of a layer if there is one. Reading gigabytes would delay every start.
        return files[name]["size"] < LARGE_BYTES or "/blobs/" not in name or not os.access(user_dir / name, os.R_OK)

    try:
        files = snapshot.files or _check_without_checksums(directory, snapshot)
        verify_files(directory, files, should_hash)
    except Damaged as err:
        advice = save_advice(directory, snapshot.containers, snapshot.kubernetes_version)
        remedy = f"copy it again, or save it again {advice}"
        raise CtlError(f"the snapshot in {directory} is damaged ({err}): {remedy}") from err


def _check_without_checksums(directory: Path, snapshot: Snapshot) -> dict[str, Checksum]:
    """Check an old snapshot's volumes and image catalog, and return the blobs' expected checksums. Raises Damaged."""
    if not snapshot.containers:
        return {}
    for name in snapshot.volumes:
        check_archive(directory / VOLUMES / f"{name}.tar")
    had_images = (directory / STORE).parent.exists() or any(name.startswith("pods/") for name in snapshot.ready)
    if had_images and not (directory / STORE / CATALOG).exists():
        raise Damaged(f"{STORE / CATALOG} is missing")
    manifests = [row.manifest for row in read_catalog(directory).images.values() if not row.removed]
    return {name: checksum for item in manifests for name, checksum in required_blobs(directory, item).items()}
