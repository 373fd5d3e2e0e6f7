"""Mounts a container's volumes on top of the host's file system, in the calling process's mount namespace.

Missing mount points must not be created on the host. Instead, the parent directory is *shadowed*: it is covered with a
tmpfs, and its original entries are bind-mounted into that tmpfs.
"""

import os
import re
import stat
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from knarr.cri_runtime.linux.namespace import setns
from knarr.ctl.intercept.rules import protected_by
from knarr.ctl.lib.parsing import cli
from knarr.linux.constants import CLONE_NEWNS, MS_BIND, MS_REC, MS_SLAVE, O_PATH
from knarr.linux.mount import create_detached, mount, move_mount, open_tree
from knarr.linux.paths import Held, openat2

ETC = Path("/etc")
NSSWITCH = ETC / "nsswitch.conf"
NSCD_SOCKET = Path("/var/run/nscd/socket")
NAMESPACE = "/proc/self/ns/mnt"
OVERFLOW_UID = 65534
"""The UID that the kernel reports for a file whose owner is not mapped in the current user namespace."""


def add_volumes(
    container: int,
    mount_points: Sequence[str],
    own_paths: Sequence[str],
    shadows: Shadows,
    prepare: Callable[[int], None] | None = None,
) -> list[Path]:
    """Copy a container's volume mounts into the current mount namespace, and return their paths.

    ``container`` is a pidfd. A volume that overlaps ``own_paths`` or a system directory is skipped with a warning.
    ``prepare`` is called with each mount before it is attached. This changes the working directory. Raises OSError.
    """
    mounted = []
    # The runtime's files in /dev mean nothing to a program of the host.
    targets = [path for path in mount_points if not path.startswith("/dev/")]
    targets.sort(key=lambda path: path.count("/"))
    with ExitStack() as stack:
        trees = _copy_mounts(container, targets, stack)
        for target, tree in zip(targets, trees, strict=True):
            is_directory = stat.S_ISDIR(os.fstat(tree).st_mode)
            # Resolved only now, since an earlier volume may contain a link. A file replaces a link.
            path = Path(target).resolve() if is_directory else Path(target).parent.resolve() / Path(target).name
            if protected := protected_by(str(path), own_paths):
                reason = f"the program needs the host's {protected}"
                cli.echo(f"Warning: the volume at {target} is not mounted, because {reason}", err=True)
                continue
            if prepare:
                prepare(tree)
            shadows.make_mount_point(path, is_directory)
            _attach(tree, path)
            mounted.append(path)
    _resolve_by_dns(shadows)
    return mounted


class Shadows:
    """Creates mount points without modifying the host, by covering their parent directories with a tmpfs."""

    def __init__(self) -> None:
        self._devices: set[int] = set()

    def make_mount_point(self, path: Path, is_directory: bool) -> None:
        """Create a directory or a file, unless it exists. Raises OSError."""
        is_usable = path.exists() and not path.is_symlink() and path.is_dir() == is_directory
        # The host replaces files such as /etc/resolv.conf by renaming, which would remove a mount on them.
        if is_usable and (is_directory or path.parent != ETC):
            return
        parent = next(ancestor for ancestor in path.parents if ancestor.is_dir())
        if parent.stat().st_dev not in self._devices:
            self._shadow(parent)
        if path.is_symlink():
            path.unlink()
        path.parent.mkdir(parents=True, exist_ok=True)
        if is_directory:
            path.mkdir(exist_ok=True)
        elif not path.exists():
            path.touch()

    def _shadow(self, directory: Path) -> None:
        status = directory.stat()
        mode = f"{stat.S_IMODE(status.st_mode):o}"
        with (
            Held(os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)) as original,
            Held(os.open(NAMESPACE, os.O_RDONLY | os.O_CLOEXEC)) as namespace,
            Held(create_detached("tmpfs", {"mode": mode}, 0)) as shadow,
        ):
            move_mount(shadow, original, str(directory))
            for name in os.listdir(original):  # noqa: PTH208 - the path now leads to the tmpfs
                with suppress(FileNotFoundError, PermissionError):  # removed meanwhile, or another user's FUSE mount
                    _copy_entry(name, original, shadow)
            if status.st_uid != OVERFLOW_UID:
                with suppress(OSError):  # without root, its group may not exist in this user namespace
                    os.chown(".", status.st_uid, status.st_gid, dir_fd=shadow)
            self._devices.add(os.fstat(shadow).st_dev)
            setns(namespace, CLONE_NEWNS)  # a mount on "/" takes effect only for a process that enters the namespace


def _copy_entry(name: str, original: int, shadow: int) -> None:
    flags = O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC
    with Held(os.open(name, flags, dir_fd=original)) as source:
        mode = os.fstat(source).st_mode
        if stat.S_ISLNK(mode):
            os.symlink(os.readlink(name, dir_fd=original), name, dir_fd=shadow)
            return
        if stat.S_ISDIR(mode):
            os.mkdir(name, dir_fd=shadow)
        else:
            os.mknod(name, dir_fd=shadow)
        with Held(open_tree(source)) as tree, Held(os.open(name, flags, dir_fd=shadow)) as target:
            move_mount(tree, target, name)


def _copy_mounts(container: int, targets: Sequence[str], stack: ExitStack) -> list[int]:
    """Clone the given mounts of a container, and return their file descriptors."""
    trees = []
    with Held(os.open(NAMESPACE, os.O_RDONLY | os.O_CLOEXEC)) as own:
        # A mount can be cloned only from inside its namespace. Import nothing there: it would run the image's code.
        setns(container, CLONE_NEWNS)
        try:
            root = stack.enter_context(Held(os.open("/", O_PATH | os.O_CLOEXEC)))
            for target in targets:
                with Held(openat2(root, target, O_PATH)) as source:
                    tree = Held(open_tree(source))
                    trees.append(stack.enter_context(tree))
        finally:
            setns(own, CLONE_NEWNS)
    return trees


def _attach(tree: int, path: Path) -> None:
    with Held(os.open(path, O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)) as target:
        move_mount(tree, target, str(path))
    # A copy is a peer of the container's mount, so the mounts on it would appear there, and perhaps on the host.
    mount("", str(path), "", MS_REC | MS_SLAVE)


def _resolve_by_dns(shadows: Shadows) -> None:
    """Resolve host names through /etc/hosts and DNS only, since systemd-resolved, nscd and mDNS miss cluster names."""
    if NSSWITCH.exists():
        replacement = ETC / ".nsswitch.conf"
        shadows.make_mount_point(replacement, is_directory=False)
        replacement.write_text(re.sub(r"(?m)^\s*hosts:.*", "hosts: files dns", NSSWITCH.read_text()))
        replacement.chmod(0o644)
        shadows.make_mount_point(NSSWITCH, is_directory=False)
        mount(str(replacement), str(NSSWITCH), "", MS_BIND)
    if NSCD_SOCKET.exists():
        mount(os.devnull, str(NSCD_SOCKET), "", MS_BIND)
