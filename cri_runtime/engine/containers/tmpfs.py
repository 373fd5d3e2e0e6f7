"""The tmpfs mounts of a container. CRI has only bind mounts, so each is mounted on the node while the container starts.

The container's bind mount then keeps the file system alive.
"""

import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from knarr.containers.shared_memory import SharedMemory
from knarr.cri_runtime.engine.errors import EngineError
from knarr.cri_runtime.engine.model import keep_id
from knarr.cri_runtime.engine.model.mounts import with_shm
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.pod.users import open_in_layers
from knarr.linux import constants as linux
from knarr.linux.id_swap import IdSwap
from knarr.linux.layer_formats import layer_format
from knarr.linux.mount import umount2
from knarr.linux.paths import Held
from knarr.protos.knarr import pods_pb2

DEFAULT_FLAGS = linux.MS_NOEXEC | linux.MS_NOSUID | linux.MS_NODEV
FLAGS = (
    (linux.MS_NOEXEC, "noexec", "exec"),
    (linux.MS_NOSUID, "nosuid", "suid"),
    (linux.MS_NODEV, "nodev", "dev"),
    (linux.MS_SYNCHRONOUS, "sync", "async"),
    (linux.MS_NOATIME, "noatime", "atime"),
    (linux.MS_NODIRATIME, "nodiratime", "diratime"),
    (linux.MS_STRICTATIME, "strictatime", "nostrictatime"),
)
"""Each flag of mount(2), with the options that set and clear it. ``relatime`` is the kernel's default."""
DEFAULT_MODE = 0o1777
KERNEL_DIRECTORIES = ("/dev", "/proc", "/sys")
"""Directories over which the runtime mounts kernel file systems, hiding the image's content."""


def has_tmpfs(container: Container) -> bool:
    return any(entry.kind == "tmpfs" for entry in with_shm(container))


def tmpfs_flags(options: list[str]) -> int:
    """Convert tmpfs options to mount(2) flags. If two options conflict, the later option wins."""
    flags = DEFAULT_FLAGS
    for option in options:
        for flag, setting, clearing in FLAGS:
            if option == setting:
                flags |= flag
            elif option == clearing:
                flags &= ~flag
    return flags


def tmpfs_path(container: Container, index: int) -> Path:
    """Return the host directory on which to mount a tmpfs. ``index`` is its position among the container's mounts."""
    return container.directory / f"tmpfs-{index}"


def unmount_tmpfs(directory: Path) -> None:
    """Unmount each tmpfs that an engine left in a container's directory when it was killed during the start."""
    for path in directory.glob("tmpfs-*"):
        with suppress(OSError):  # nothing is mounted there any more
            while not path.is_symlink():
                umount2(str(path), linux.MNT_DETACH)


def discard_tmpfs(directory: Path) -> None:
    """Delete what a stopped container has written to its tmpfs mounts. Without namespaces, they are directories."""
    for path in directory.glob("tmpfs-*"):
        SharedMemory(directory.parent).remove(path)


@contextmanager
def mounted(container: Container, layout: pods_pb2.ContainerLayout) -> Iterator[None]:
    """Mount the container's tmpfs file systems on the host until the ``with`` block exits. Raises EngineError."""
    swap = IdSwap(layout.swapped_uid, layout.swapped_gid)
    with ExitStack() as stack:
        for index, entry in enumerate(with_shm(container)):
            if entry.kind == "tmpfs":
                options = [f"mode={_covered_mode(entry.target, layout):o}", *entry.options.split(",")]
                values = keep_id.tmpfs_options(options, swap)
                owner = values["uid"], values["gid"]
                is_recorded = layer_format().emulates_owners and all(map(str.isdecimal, owner))
                if is_recorded:
                    values["uid"] = values["gid"] = "0"
                path = str(tmpfs_path(container, index))
                flags = tmpfs_flags(options)
                is_shm = entry.target == "/dev/shm" and flags & linux.MS_NOEXEC  # the host's may not allow "exec"
                memory = SharedMemory(container.directory.parent) if is_shm else None
                try:
                    isolation().mount_tmpfs(path, flags, values, memory)
                except OSError as err:
                    raise EngineError(
                        f'cannot mount a tmpfs on {entry.target} with the options "{entry.options}": '
                        f"{os.strerror(err.errno or 0)}: check their values, and that this node has the uid and gid"
                    ) from err
                stack.callback(isolation().unmount, path)
                if is_recorded:
                    layer_format().chown(path, *map(int, owner))
        yield


def _covered_mode(target: str, layout: pods_pb2.ContainerLayout) -> int:
    """Return the mode of the directory at ``target``. As in runc, a tmpfs mounted there inherits this mode."""
    layers_by_top: dict[str, Sequence[str]] = {"": layout.lower_dirs, **dict.fromkeys(KERNEL_DIRECTORIES, ())}
    for other in layout.mounts:
        source = Path(other.source).resolve()
        layers_by_top[other.target] = [str(source)] if source.is_dir() and os.access(source, os.R_OK) else []
    top = max((top for top in layers_by_top if target.startswith(f"{top}/")), key=len)
    layers = [Path(layer) for layer in layers_by_top[top]]
    fd = open_in_layers(layers, target.removeprefix(f"{top}/"))
    if fd < 0:
        return DEFAULT_MODE
    with Held(fd):
        return stat.S_IMODE(os.fstat(fd).st_mode)
