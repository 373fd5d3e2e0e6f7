"""Mounts a container's layers outside the container, so that files can be copied in and out."""

import os
import stat
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from knarr.cri_runtime.linux.namespace import unshare
from knarr.linux.constants import CLONE_NEWNS, MS_PRIVATE, MS_REC, O_PATH
from knarr.linux.directories import remove_tree
from knarr.linux.mount import make_all_readonly, make_readonly, mount, move_mount, open_tree
from knarr.linux.overlay import mount_layers, mount_overlay
from knarr.linux.paths import Held, ensure
from knarr.protos.knarr.pods_pb2 import ContainerLayout

Bind = tuple[str, str, bool]
"""A bind mount, as (host path, container path, read-only flag)."""
_DIRECTORY = O_PATH | os.O_DIRECTORY | os.O_CLOEXEC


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
    """Mount the container's files in a private mount namespace of the calling thread.

    Other processes cannot see these mounts, and a crash does not leave them behind.
    """
    # overlayfs requires its work directory to be on the same file system as the upper directory.
    scratch = Path(tempfile.mkdtemp(prefix="view-", dir=Path(layout.upper_dir).parent))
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
            # Keep the mount namespace open. Otherwise it would vanish when this thread exits, before the caller has
            # used the mounts.
            Held(os.open("/proc/thread-self/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)),
            Held(os.open(scratch / "root", _DIRECTORY)) as root,
        ):
            # Mount parent directories first, because they would otherwise hide the mounts below them.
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
