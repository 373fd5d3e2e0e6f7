"""Gives a temporary cluster the images of the user and of a snapshot.

If a name has different images in the two, the user's images at the time of the snapshot decide:

| the user's image of that name | the cluster gets |
| --- | --- |
| was the snapshot's, and has been replaced since | the user's |
| is unchanged, so the saved cluster has replaced it | the snapshot's |
| has changed too, or the snapshot has no record of it | the one that was created last, with a warning |
"""

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from knarr.containers.image_names import familiar
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.backup.checksums import Damaged
from knarr.ctl.local.backup.images import blob_path, read_catalog, share_images

USER_IMAGES = "user-images.json"
"""The file beside a temporary cluster's state directory with the result of :func:`add_user_images`."""


def add_user_images(user_dir: Path, targets: Sequence[Path], warn: Callable[[str], None]) -> dict[str, Digest]:
    """Share the user's images with the nodes in ``targets``, and return their IDs by name. Raises CtlError, OSError."""
    try:
        read_catalog(user_dir)
    except OSError as err:
        warn(f"the test cluster starts without your images: cannot read those in {user_dir}: {err.strerror}")
        return {}
    except Damaged as err:
        raise CtlError(f"{err}; to start without your images, set KNARR_STATE_DIR to an empty directory") from err
    for target in targets:
        share_images(user_dir, target)
    return _ids_by_name(targets[0])


def add_snapshot_images(
    directory: Path, recorded: Mapping[str, str], targets: Sequence[Path], warn: Callable[[str], None]
) -> None:
    """Add a snapshot's images to the user's. ``recorded`` is ``Snapshot.user_images``. Raises CtlError, OSError."""
    current = _ids_by_name(targets[0])
    saved = _ids_by_name(directory)
    kept = set()
    for name in sorted(current.keys() & saved.keys()):
        if recorded.get(name) == saved[name]:
            kept.add(name)
        elif current[name] not in (saved[name], recorded.get(name)):
            conflict = f"your image {familiar(name)} differs from the one in the snapshot {directory}"
            if _created_at(directory, saved[name]) > _created_at(targets[0], current[name]):
                warn(f"{conflict}; using the snapshot's, which is newer. To test yours, build it in the test cluster")
            else:
                kept.add(name)
                warn(f"{conflict}; using yours. Save the snapshot again to bring it up to date")
    for target in targets:
        share_images(directory, target, kept=kept)


def _ids_by_name(directory: Path) -> dict[str, Digest]:
    return {name: row.image_id for name, row in read_catalog(directory).names.items()}


def _created_at(directory: Path, image_id: Digest) -> float:
    """When an image was built; 0 if its config has no such time."""
    with suppress(OSError, ValueError, KeyError, TypeError):
        return datetime.fromisoformat(json.loads((directory / blob_path(image_id)).read_bytes())["created"]).timestamp()
    return 0
