"""The format of a full backup, a directory that contains the cluster's objects and this host's images and volumes.

| entry | content |
| --- | --- |
| ``contents.json`` | the version of the format, and the fields of :class:`Contents` |
| ``backup.tar`` | the objects, keys and settings (``archive.py``); absent if the host has only run Docker containers |
| ``cri/images/``, ``nodes/NAME/cri/images/`` | each node's images and build cache, as in a state directory |
| ``volumes/*.tar`` | the volumes, the local registry, and the other files that ``selection.py`` selects |
"""

import json
import os
from collections.abc import Set
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path

from knarr.ctl.local.backup import anonymous_volumes, capacity, selection, volume_archives
from knarr.ctl.local.backup.checksums import Checksum, Damaged, is_checksums, record_files, verify_files
from knarr.ctl.local.backup.images import BLOBS, STORE, check_images, share_images
from knarr.ctl.local.backup.scratch import content_of, recover
from knarr.ctl.local.state import mirror
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.storage.files import make_directory
from knarr.storage.moved_paths import rewrite
from knarr.trees.bulk_sync import sync_tree

FORMAT = 2
CONTENTS = "contents.json"
OBJECTS = "backup.tar"
VOLUMES = "volumes"
RESTORED = ("cri", "kubelet", "nodes", "registry", "volumes")
"""The entries of a state directory that a restore of images and volumes creates."""


@dataclass(frozen=True)
class Contents:
    """The table of contents of a full backup. The paths of its entries are relative."""

    archives: dict[str, str]
    """Maps each saved directory to its tar archive in the backup."""
    files: dict[str, Checksum]
    uses: dict[str, str] = field(default_factory=dict)
    """Describes where each anonymous volume was mounted. This is empty in backups from earlier releases."""
    state_dir: str = ""
    """The absolute path of the state directory that was saved. This is empty in backups from earlier releases."""

    @property
    def summary(self) -> str:
        """A short description for messages, such as "the images and 2 volumes"."""
        # In claims/, names with a file extension are the kubelet's metadata files, so do not count them as volumes.
        paths = map(Path, self.archives)
        count = sum(path.match("volumes/*") or (path.match("claims/*") and not path.suffix) for path in paths)
        return f"the images and {count} volume{'' if count == 1 else 's'}"


def check_location(directory: Path, layout: Layout) -> None:
    """Raise LocalClusterError if a backup in the resolved path ``directory`` would be removed with the cluster."""
    for own, name in ((layout.state_dir, "the state directory"), (layout.run, "the directory of the sockets")):
        for path in (directory, *directory.parents):
            with suppress(OSError):
                if path.samefile(own):  # also through a bind mount
                    raise LocalClusterError(f"{directory} is in {name}: choose a directory outside of it")


def has_only(earlier: Contents | None, names: Set[str]) -> bool:
    """Return whether all the file names in ``names`` belong to the ``earlier`` backup."""
    own = set()
    if earlier:
        own = {Path(name).parts[0] for name in earlier.files}
        own.add(CONTENTS)
    return names <= own


def can_replace(directory: Path) -> bool:
    """Return whether ``directory`` is missing, is empty, or contains only an earlier backup. Raises OSError."""
    recover(directory)
    earlier = None
    with suppress(LocalClusterError):
        earlier = read_contents(directory)
    return not directory.is_file() and has_only(earlier, content_of(directory))


def check_source(layout: Layout) -> None:
    """Raise CtlError if an image is damaged. The cluster may be running. Raises OSError."""
    for node in _node_directories(layout.state_dir):
        # record_files takes a blob's digest from its name, so corruption would otherwise show only at a restore.
        check_images(layout.state_dir / node, should_hash=True)


def sizes_to_save(layout: Layout, directory: Path) -> list[int]:
    """Estimate the size of each file that a full backup will write. Raises LocalClusterError, OSError."""
    top = layout.state_dir
    sizes = [capacity.archive_size(top / name) for name in _archived_names(layout)]
    store_bytes = sum(capacity.file_sizes(top / "store" / "member" / "db"))
    sizes += [store_bytes] * 3  # a copy of the database, its snapshot, and the archive with that
    for node in _node_directories(top):
        blobs = top / node / STORE / BLOBS
        blob = next(blobs.glob("*/*"), None)
        if blob and not capacity.can_link(blob, directory):
            sizes += capacity.file_sizes(blobs)
    return sizes


def sizes_to_restore(directory: Path, contents: Contents, layout: Layout) -> list[int]:
    """Estimate the size of each file that a restore will write, counting a volume as one file."""
    blobs = {name for name in contents.files if BLOBS in Path(name).parts[:-1]}
    can_link = bool(blobs) and capacity.can_link(directory / min(blobs), layout.state_dir)
    linked = blobs if can_link else set()
    return [checksum["size"] for name, checksum in contents.files.items() if name not in linked]


def save_data(layout: Layout, directory: Path) -> Contents:
    """Save a stopped cluster's images and volumes, and write the table of contents. Raises CtlError, OSError."""
    top = layout.state_dir
    for node in _node_directories(top):
        share_images(top / node, directory / node, is_independent=True)
        check_images(directory / node)
    names = _archived_names(layout)
    archives = {name: f"{VOLUMES}/{number}-{Path(name).name[:100]}.tar" for number, name in enumerate(names, 1)}
    volume_archives.transfer(volume_archives.PACK, layout, {top / name: directory / archives[name] for name in names})
    contents = Contents(archives, record_files(directory), anonymous_volumes.find_uses(layout), str(top.absolute()))
    (directory / CONTENTS).write_text(json.dumps({"format": FORMAT, **asdict(contents)}, indent=2) + "\n")
    return contents


def verify(directory: Path, contents: Contents) -> None:
    """Check every file of a full backup. Raises LocalClusterError, OSError."""
    try:
        verify_files(directory, contents.files)
    except Damaged as err:
        raise _damaged(directory, str(err)) from err


def restore_data(directory: Path, contents: Contents, layout: Layout, target: Path) -> list[str]:
    """Restore a backup's images and volumes into ``layout``, and return any warnings.

    ``layout`` is a staging directory, whose content the caller later moves to the state directory ``target``. Raises
    CtlError, OSError.
    """
    for node in _node_directories(directory):
        node_files = Layout(layout.state_dir / node)
        for private in (node_files.runtime_root, node_files.kubelet, node_files.volumes):
            make_directory(private, 0o700)
        share_images(directory / node, layout.state_dir / node, is_independent=True)
    # Do not overwrite files that the user has created in advance, such as registries.toml.
    kept = [name for name in contents.archives if (target / name).is_file()]
    files = {layout.state_dir / name: directory / file for name, file in contents.archives.items() if name not in kept}
    warnings = [f"{target / name} exists, so the backup's copy of it was not restored" for name in kept]
    warnings += volume_archives.transfer(volume_archives.UNPACK, layout, files)
    old, new = (os.fsencode(f'"{path}/') for path in (contents.state_dir, target.absolute()))
    # Replace the old state directory's path in restored files, such as a kubelet's settings.
    for file in filter(Path.is_file, files if contents.state_dir else ()):
        rewrite(file, lambda text: text.replace(old, new))
    sync_tree(layout.state_dir)
    if names := anonymous_volumes.find_names(layout):
        warnings.append(anonymous_volumes.format_warning(names, contents.uses))
    return warnings


def _archived_names(layout: Layout) -> list[str]:
    names = list(selection.find_archived(layout.state_dir))
    # Skip registries.toml unless the user has edited it. The restored cluster generates one with its own registry port.
    if layout.registries.name in names and mirror.is_generated(LocalCluster.load(layout)):
        names.remove(layout.registries.name)
    return names


def _node_directories(top: Path) -> list[Path]:
    """Return each node's directory relative to ``top``, including nodes that ``ctl up --nodes`` no longer starts."""
    return [Path(), *(path.relative_to(top) for path in top.glob("nodes/*"))]


def read_contents(directory: Path) -> Contents:
    """Read and validate a full backup's ``contents.json``. Raises LocalClusterError, OSError."""
    try:
        stored = json.loads((directory / CONTENTS).read_bytes())
    except FileNotFoundError, NotADirectoryError:
        raise LocalClusterError(
            f"{directory} is not a backup, since it has no {CONTENTS}: 'ctl backup create --full' creates one"
        ) from None
    except ValueError, RecursionError:
        stored = None
    match stored:
        case {"format": int(number)} if number > FORMAT:
            raise LocalClusterError(f"the backup in {directory} was created by a newer version: upgrade knarr")
        case {"format": int(), "archives": dict(archives), "files": files} if is_checksums(files):
            if all(selection.is_archived(name) and str(archive) in files for name, archive in archives.items()):
                uses = stored.get("uses")
                return Contents(
                    archives, files, uses if isinstance(uses, dict) else {}, str(stored.get("state_dir", ""))
                )
    raise _damaged(directory, f"{CONTENTS} cannot be read")


def _damaged(directory: Path, cause: str) -> LocalClusterError:
    return LocalClusterError(f"the backup in {directory} is damaged ({cause}): copy it again, or use another")
