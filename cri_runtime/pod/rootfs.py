"""Mounts a container's layers outside the container, so that files can be copied in and out."""

import os
import stat
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from knarr.cri_runtime.linux.namespace import unshare
from knarr.linux import owner_records
from knarr.linux.constants import CLONE_NEWNS, MS_PRIVATE, MS_REC, O_PATH
from knarr.linux.directories import remove_tree
from knarr.linux.mount import make_all_readonly, make_readonly, mount, move_mount, open_tree
from knarr.linux.overlay import mount_layers, mount_overlay
from knarr.linux.paths import Held, ensure, openat2
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.knarr.pods_pb2 import ContainerLayout
from knarr.storage.files import fsync
from knarr.trees.bulk_sync import sync_tree
from knarr.trees.copy import copy_tree
from knarr.trees.keep import Keep, is_portable_xattr
from knarr.trees.tree import Tree
from knarr.trees.walk import walk

Bind = tuple[str, str, bool]
"""A bind mount, as (host path, container path, read-only flag)."""
_DIRECTORY = O_PATH | os.O_DIRECTORY | os.O_CLOEXEC
PARTIAL_COPY = ".knarr-partial-copy"
"""The directory in a new volume into which the image's files are copied first."""
COMPLETE_COPY = ".knarr-complete-copy"
"""The name that ``PARTIAL_COPY`` gets once the copy is complete. Its entries are then moved up into the volume."""


@contextmanager
def mount_root(layout: ContainerLayout, binds: Sequence[Bind] = (), writable: bool = False) -> Iterator[int]:
    """Mount a container's layers and ``binds``, and yield a file descriptor for the root. Raises OSError.

    For a running container, the mount must be read-only and ``binds`` must be empty.
    """
    with ExitStack() as stack:
        with ThreadPoolExecutor(1, "root") as thread:  # a dedicated thread, because it unshares its mount namespace
            root = thread.submit(stack.enter_context, _mount_privately(layout, binds, writable)).result()
        yield root


@contextmanager
def _mount_privately(layout: ContainerLayout, binds: Sequence[Bind], writable: bool) -> Iterator[int]:
    """Mount the tree in a private namespace of the calling thread, so it is invisible and a crash leaves no mount."""
    scratch = Path(tempfile.mkdtemp(prefix="view-", dir=Path(layout.upper_dir).parent))  # overlayfs needs one disk
    try:
        unshare(CLONE_NEWNS)
        mount("", "/", "", MS_REC | MS_PRIVATE)
        for name in ("work", "root"):
            (scratch / name).mkdir()
        if writable or binds:
            mount_overlay([*layout.lower_dirs], layout.upper_dir, str(scratch / "work"), str(scratch / "root"))
        else:
            mount_layers([layout.upper_dir, *layout.lower_dirs], "", str(scratch / "root"))
        with (
            # The thread exits before the caller uses the tree. This descriptor keeps its mounts alive.
            Held(os.open("/proc/thread-self/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)),
            Held(os.open(scratch / "root", _DIRECTORY)) as root,
        ):
            # Outer mounts come first, because they would hide those below them.
            for bind in sorted(binds, key=lambda bind: bind[1].count("/")):
                _bind(root, *bind)
            if not writable:
                make_readonly(root)
            yield root
    finally:
        remove_tree(scratch)


def _bind(root: int, source: str, target: str, readonly: bool) -> None:
    with Held(open_tree(source)) as tree:
        is_file = not stat.S_ISDIR(os.fstat(tree).st_mode)
        with Held(ensure(root, target, is_file=is_file)) as point:
            move_mount(tree, point, target)
        if readonly:
            make_all_readonly(tree)


def fill_volumes(layout: ContainerLayout, volumes: Sequence[tuple[str, str]]) -> None:
    """Populate new volumes with the image's content, owner and mode at their mount points, durably.

    ``volumes`` holds pairs of (target, host directory). If the process is killed meanwhile,
    :func:`settle_volume` leaves each volume with either all of its files or none. Raises OSError.
    """
    with mount_root(layout) as root:
        for target, source in volumes:
            try:
                _copy_aside(root, target, Path(source))
            except Exception:
                remove_tree(Path(source, PARTIAL_COPY))
                raise
            settle_volume(Path(source))


def settle_volume(volume: Path) -> None:
    """Discard a partial copy of the image's files in a volume, or move a complete copy into place. Raises OSError.

    Files that a container has written in the meantime are kept. No other copy into the volume may be in progress.
    """
    remove_tree(volume / PARTIAL_COPY)
    with (
        suppress(FileNotFoundError, NotADirectoryError),  # there is no complete copy
        Held(os.open(volume / COMPLETE_COPY, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)) as copy,
        Held(os.open(volume, os.O_RDONLY | os.O_DIRECTORY)) as into,
    ):
        for name in sorted(set(os.listdir(copy)) - set(os.listdir(into))):  # noqa: PTH208
            os.rename(name, name, src_dir_fd=copy, dst_dir_fd=into)
        remove_tree(volume / COMPLETE_COPY)
        fsync(into)


def _copy_aside(root: int, target: str, volume: Path) -> None:
    """Copy the image's directory ``target``, if it exists, to the volume's ``COMPLETE_COPY``."""
    try:
        source = openat2(root, target, _DIRECTORY)
    except (FileNotFoundError, NotADirectoryError):
        return
    copy = volume / PARTIAL_COPY
    with Held(source):
        info = os.fstat(source)
        # The volume may be on a file system that refuses chown, such as NFS.
        copy_tree(Path(), copy, Keep(needs_owners=False, xattrs=is_portable_xattr, special_files=True), source)
        if PRIVILEGES.has_one_id and owner_records.is_volume(volume):
            _copy_records(source, copy)
            owner_records.record_owner(volume, owner_records.recorded_owner(".", source) or owner_records.ROOT)
    sync_tree(volume)
    os.chown(volume, info.st_uid, info.st_gid)
    volume.chmod(stat.S_IMODE(info.st_mode))
    copy.rename(volume / COMPLETE_COPY)


def _copy_records(source: int, copy: Path) -> None:
    """Record the owner of each copied file. In a volume, the files of root need a record too."""
    with Tree(Path(), source) as original, Tree(copy) as tree:
        for rel, _, parent in walk(tree):
            owner = owner_records.recorded_owner(rel[-1], original.cached_fd(rel[:-1]))
            owner_records.record_owner(rel[-1], owner or owner_records.ROOT, parent)
