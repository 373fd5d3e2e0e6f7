"""Copies the user's images and a snapshot's images into a temporary cluster.

If the two have different images with the same name, the side that has changed the image wins:

- If only the user has rebuilt the image since the snapshot, the user's image is used.
- If only the saved cluster has rebuilt it, the snapshot's image is used.
- If both have, or this is unknown, the newer image is used, with a warning.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from knarr.containers.image_names import familiar
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.sharing import Sharing
from knarr.cri_runtime.images.transfer.cache import ImageCache
from knarr.ctl.client.images.run_cache import cache_directory
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.backup.checksums import Damaged
from knarr.ctl.local.backup.images import STORE, blob_path, read_catalog, share_images
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.testkit.environment import cache_bytes_max
from knarr.formats import go_json
from knarr.storage.stored_records import NewerFormat

USER_IMAGES = "user-images.json"
"""The name of the file that records which of the user's images a temporary cluster started with."""


def add_user_images(user_dir: Path, targets: Sequence[Path], warn: Callable[[str], None]) -> dict[str, Digest]:
    """Make the user's images available to the test nodes whose state directories are ``targets``.

    The nodes also get the user's registry settings and the cache of pulled images. Returns a mapping from the names of
    the user's images to their IDs. Raises CtlError, OSError.
    """
    bytes_max = cache_bytes_max()
    sharing = Sharing(
        _usable_cache(bytes_max, warn), bytes_max, str(user_dir / STORE), _usable_registries(user_dir, warn)
    )
    for target in targets:
        sharing.write(target / STORE)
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


def _usable_registries(user_dir: Path, warn: Callable[[str], None]) -> str:
    """Return the path of the user's registries.toml, or an empty string if the run may not read it."""
    path = Layout(user_dir).registries
    try:
        path.open("rb").close()
    except FileNotFoundError:
        pass  # still return the path, because a certs.d directory may exist next to it
    except OSError as err:
        warn(f"the test run ignores your registry settings: cannot read {path}: {err.strerror}")
        return ""
    return str(path)


def _usable_cache(bytes_max: int, warn: Callable[[str], None]) -> str:
    """Return the directory of the cache for pulled images, or an empty string if the run must do without it."""
    if not bytes_max:
        return ""
    try:
        ImageCache(cache_directory(), bytes_max).check()
    except (OSError, RuntimeError, NewerFormat) as err:  # RuntimeError: the user has no home directory
        warn(f"pulled images are not cached ({err}): set XDG_CACHE_HOME to a directory of your own")
        return ""
    return str(cache_directory())


def trim_cache() -> None:
    """Apply the cache's limit after a run has ended. The layers that the run used could not be removed before."""
    with suppress(CtlError):
        _usable_cache(cache_bytes_max(), lambda _: None)


def add_snapshot_images(
    directory: Path, recorded: Mapping[str, str], targets: Sequence[Path], warn: Callable[[str], None]
) -> None:
    """Copy a snapshot's images to the nodes in ``targets``. Raises CtlError, OSError.

    ``recorded`` holds the user's image IDs from when the saved cluster started, and is used to resolve name conflicts.
    """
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
    """Return the time at which an image was built, or 0 if its config has no creation time."""
    with suppress(OSError, ValueError, KeyError, TypeError):
        config = go_json.loads((directory / blob_path(image_id)).read_bytes(), {"created": str})
        return datetime.fromisoformat(config["created"]).timestamp()
    return 0
