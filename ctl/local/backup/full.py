"""A full backup: a directory that also has the images and the volumes of this host, like a test cluster's snapshot.

| entry | content |
| --- | --- |
| ``contents.json`` | the version of the format, and the fields of :class:`Contents` |
| ``backup.tar`` | the objects, keys and settings (``archive.py``); absent if the host has only run Docker containers |
| ``cri/images/``, ``nodes/NAME/cri/images/`` | each node's images and build cache, as in a state directory |
| ``volumes/*.tar`` | each volume of a claim or of Docker, and the local registry (``volume_archives.py``) |
"""

import json
import re
from dataclasses import asdict, dataclass
from pathlib import Path

from knarr.ctl.local.backup import volume_archives
from knarr.ctl.local.backup.checksums import Checksum, Damaged, is_checksums, record_files, verify_files
from knarr.ctl.local.backup.images import check_images, share_images
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.linux.bulk_sync import sync_tree
from knarr.storage.files import make_directory

FORMAT = 1
CONTENTS, OBJECTS, VOLUMES = "contents.json", "backup.tar", "volumes"
_ARCHIVED = re.compile(r"registry|(nodes/\w[\w.-]*/)?(kubelet/(pulled-images|claims/[\w-]+)|volumes/\w[\w.-]*)")
"""The directories that are archived, and the only ones that a restore creates. ``pulled-images`` records which images
need a pull secret."""


@dataclass(frozen=True)
class Contents:
    """What a full backup has. All paths are relative."""

    archives: dict[str, str]
    """The archive of each directory of the state directory."""
    files: dict[str, Checksum]

    @property
    def summary(self) -> str:
        """The data, for a message."""
        count = sum(Path(name).parent.name in ("claims", "volumes") for name in self.archives)
        return f"the images and {count} volume{'' if count == 1 else 's'}"


def check_destination(directory: Path, layout: Layout) -> None:
    """Raise LocalClusterError if a backup in ``directory`` would replace other files, or be purged with the cluster."""
    if directory.is_relative_to(layout.state_dir.resolve()):
        raise LocalClusterError(f"{directory} is in the state directory: choose a directory outside of it")
    if not directory.exists() or (directory.is_dir() and not any(directory.iterdir())):
        return
    try:
        own = {CONTENTS, *(Path(name).parts[0] for name in _read_contents(directory).files)}
    except (LocalClusterError, Damaged):
        own = set()
    if not own or any(path.name not in own for path in directory.iterdir()):
        raise LocalClusterError(f"{directory} exists, and is not just a full backup: choose a new or empty directory")


def save_data(layout: Layout, directory: Path) -> Contents:
    """Add the images and volumes of a stopped cluster to ``directory``, and complete it. Raises CtlError, OSError."""
    top = layout.state_dir
    paths = [top / "registry"]
    for node in _node_directories(top):
        share_images(top / node, directory / node, is_independent=True)
        # record_files takes a blob's digest from its name, so corruption would otherwise show only at a restore.
        check_images(directory / node, should_hash=True)
        files = Layout(top / node)
        paths += [files.kubelet / "pulled-images", *files.kubelet.glob("claims/*"), *files.volumes.glob("*")]
    names = sorted(filter(_ARCHIVED.fullmatch, (str(path.relative_to(top)) for path in paths if path.is_dir())))
    archives = {name: f"{VOLUMES}/{number}-{Path(name).name[:100]}.tar" for number, name in enumerate(names, 1)}
    volume_archives.transfer(volume_archives.PACK, layout, {top / name: directory / archives[name] for name in names})
    contents = Contents(archives, record_files(directory))
    (directory / CONTENTS).write_text(json.dumps({"format": FORMAT, **asdict(contents)}, indent=2) + "\n")
    return contents


def verify(directory: Path) -> Contents:
    """Check every file of a full backup. Raises LocalClusterError, OSError."""
    try:
        contents = _read_contents(directory)
        verify_files(directory, contents.files)
    except Damaged as err:
        raise LocalClusterError(f"the backup in {directory} is damaged ({err}): copy it again, or use another") from err
    return contents


def restore_data(directory: Path, contents: Contents, layout: Layout) -> list[str]:
    """Put the images and volumes into a new state directory. Returns warnings. Raises CtlError, OSError."""
    for node in _node_directories(directory):
        node_files = Layout(layout.state_dir / node)
        for private in (node_files.runtime_root, node_files.kubelet, node_files.volumes):
            make_directory(private, 0o700)
        share_images(directory / node, layout.state_dir / node, is_independent=True)
    files = {layout.state_dir / name: directory / archive for name, archive in contents.archives.items()}
    warnings = volume_archives.transfer(volume_archives.UNPACK, layout, files)
    sync_tree(layout.state_dir)
    return warnings


def _node_directories(top: Path) -> list[Path]:
    """The relative directory of each node, including those that ``ctl up --nodes`` no longer starts."""
    return [Path(), *(path.relative_to(top) for path in top.glob("nodes/*"))]


def _read_contents(directory: Path) -> Contents:
    try:
        stored = json.loads((directory / CONTENTS).read_bytes())
    except (FileNotFoundError, NotADirectoryError):
        raise LocalClusterError(
            f"{directory} is not a backup, since it has no {CONTENTS}: 'ctl backup create --full' creates one"
        ) from None
    except (ValueError, RecursionError):
        stored = None
    match stored:
        case {"format": int(number)} if number > FORMAT:
            raise LocalClusterError(f"the backup in {directory} was created by a newer version: upgrade knarr")
        case {"format": int(), "archives": dict(archives), "files": files} if is_checksums(files):
            if all(_ARCHIVED.fullmatch(name) and str(archive) in files for name, archive in archives.items()):
                return Contents(archives, files)
    raise Damaged(f"{CONTENTS} cannot be read")
