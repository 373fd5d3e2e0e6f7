"""The root file system that a container's first process sets up for itself, in a mount namespace of its own.

:func:`create` mounts what every container has, and ``volumes.py`` adds the rest. Then :func:`seal` hides and protects
paths, and :func:`enter` makes the result ``/``. Targets are resolved beneath the new root by descriptor, so that no
link in an image can lead outside.
Source: OCI runtime specification, config-linux ("Default Filesystems", "Default Devices").
"""

import os
import stat
from collections.abc import Callable
from contextlib import suppress

from knarr.cri_runtime.linux.namespace import setns, unshare
from knarr.cri_runtime.shim.failures import MAKE_CWD, Steps
from knarr.cri_runtime.shim.propagation import contained, has_shared_mounts
from knarr.cri_runtime.shim.volumes import devpts_options, map_ids, taken_by
from knarr.linux.constants import (
    CLONE_NEWCGROUP,
    MNT_DETACH,
    MS_BIND,
    MS_NODEV,
    MS_NOEXEC,
    MS_NOSUID,
    MS_PRIVATE,
    MS_RDONLY,
    MS_REC,
    MS_RELATIME,
    MS_REMOUNT,
    MS_STRICTATIME,
    O_PATH,
    RESOLVE_IN_ROOT,
    RESOLVE_NO_SYMLINKS,
)
from knarr.linux.mount import make_readonly, mount, mount_sysfs, move_mount, open_tree, pivot_root, umount2
from knarr.linux.overlay import mount_overlay
from knarr.linux.paths import Held, ensure, openat2
from knarr.linux.privileges import PRIVILEGES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.spec import Device, LimitFiles, Spec

NODES = (("null", 1, 3), ("zero", 1, 5), ("full", 1, 7), ("random", 1, 8), ("urandom", 1, 9), ("tty", 5, 0))
LINKS = (
    ("ptmx", "pts/ptmx"),
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
)
INERT = MS_NOSUID | MS_NOEXEC | MS_NODEV
SYS_ADMIN = 1 << 21


def create(spec: Spec, user_namespace: int, step: Steps) -> int:
    """Mount the image's layers and the standard file systems, such as /proc, and return a descriptor of the new root.

    Paths that a volume covers are skipped. ``user_namespace`` is a descriptor, or -1. Raises OSError.
    """
    step("make mounts private")
    mount("", "/", "", MS_REC | MS_PRIVATE)
    root = _mount_layers(spec, user_namespace, step)
    taken = taken_by(spec["mounts"])
    sysfs_flags = INERT if spec["privileged"] else INERT | MS_RDONLY
    for name, fstype, flags in (("proc", "proc", INERT), ("sys", "sysfs", sysfs_flags)):
        step("look at the image's /proc and /sys", f"/{name}")
        with _directory(root, name) as fd:
            # The /proc of a process namespace that exists already comes as a volume.
            if not taken(f"/{name}") and (name != "proc" or spec["pid"] not in ("pod", "target")):
                step(f"mount {fstype} on /{name}", f"/{name}")
                if (
                    name == "proc" and spec["pid"] == "host" and PRIVILEGES.is_confined
                ):  # only its owner may mount it again
                    mount("/proc", _fd_path(fd), "", MS_BIND | MS_REC)
                elif name == "sys":
                    mount_sysfs(_fd_path(fd), flags)
                else:
                    mount(fstype, _fd_path(fd), fstype, flags)
    if not taken("/sys/fs/cgroup"):
        step("mount cgroups on /sys/fs/cgroup", "/sys/fs/cgroup")
        _mount_cgroups(root, spec)
    if not taken("/dev"):
        _make_devices(root, spec, taken, step)
    if spec.get("mtab"):
        with suppress(OSError), Held(ensure(root, "/etc")) as etc:  # the image or an earlier start may have created it
            os.symlink("/proc/mounts", "mtab", dir_fd=etc)
    return root


def _fd_path(fd: int) -> str:
    return f"/proc/self/fd/{fd}"


def _directory(root: int, name: str) -> Held:
    """Open or create a directory in the container's root.

    Symlinks are rejected, so that an image cannot redirect mounts.
    """
    with suppress(FileExistsError):
        os.mkdir(name, 0o755, dir_fd=root)
    return Held(openat2(root, name, O_PATH, resolve=RESOLVE_IN_ROOT | RESOLVE_NO_SYMLINKS))


def _mount_layers(spec: Spec, user_namespace: int, step: Steps) -> int:
    """Mount the image's layers as an overlay.

    The upper directory doubles as the mount point, which saves a directory.
    """
    lower = spec["lower"]
    upper = spec["upper"]
    work = spec["work"]
    if user_namespace >= 0:
        step("map the ids of the image's files")
        lower = map_ids(lower, f"{work}-lower", user_namespace)
    step("mount the root file system", upper)
    # overlayfs leaves this mark when a volatile mount was not unmounted cleanly, and then refuses the next. Here an
    # attempt stopped before its program ran, so no data is lost.
    mark = f"{work}/work/incompat/volatile"
    for remove, path in ((os.unlink, f"{mark}/dirty"), (os.rmdir, mark)):
        with suppress(FileNotFoundError):
            remove(path)
    mount_overlay(lower, upper, work, upper, spec.get("durable", False))
    return os.open(upper, O_PATH | os.O_DIRECTORY)


def _mount_cgroups(root: int, spec: Spec) -> None:
    """Mount the container's /sys/fs/cgroup, skipping any v1 hierarchy that cannot be mounted.

    As in runc, cgroup v2 shows the root of the container's cgroup namespace, and v1 shows only the container's own
    cgroup.
    """
    mounts = spec["cgroup_mounts"]
    flags = INERT if spec.get("writable_cgroups", spec["privileged"]) else INERT | MS_RDONLY
    limit_files = spec["cgroup"].get("limit_files", ())
    with Held(openat2(root, "/sys/fs/cgroup", O_PATH)) as fd:
        if limit_files and limit_files[0]["filesystem"] == "cgroup2":
            return _show_limits(root, limit_files[0])
        if len(mounts) == 1 and not mounts[0][2]:
            return mount(mounts[0][0], _fd_path(fd), mounts[0][0], flags)
        mount("tmpfs", _fd_path(fd), "tmpfs", INERT, "mode=755,size=64k")
    with (
        Held(openat2(root, "/sys/fs/cgroup", O_PATH)) as top,
        Held(os.open("/proc/self/ns/cgroup", os.O_RDONLY)) as namespace,
    ):
        # A mount that is created in a new cgroup namespace shows only the current cgroup.
        unshare(CLONE_NEWCGROUP)
        for fstype, data, directory in mounts:
            os.mkdir(directory, 0o755, dir_fd=top)
            with suppress(OSError):
                mount(fstype, f"{_fd_path(top)}/{directory}", fstype, flags, data)
            _link_controllers(top, directory)
        for files in limit_files:
            _show_limits(root, files)
            _link_controllers(top, files["options"])
        setns(namespace, CLONE_NEWCGROUP)
        if not spec["process"]["bounding"] & SYS_ADMIN:  # with it, systemd mounts further hierarchies here
            mount("", _fd_path(top), "", MS_BIND | MS_REMOUNT | flags)


def _show_limits(root: int, files: LimitFiles) -> None:
    """Mount the files that show an emulated cgroup's limits below the container's /sys/fs/cgroup.

    Java and Go read limits only from a real cgroup file system. This function therefore mounts the host cgroup in which
    the node runs, read-only, and then mounts each emulated file over the real file of the same name.

    If the host cgroup lacks the first file in ``files["names"]``, the directory of emulated files is mounted over the
    whole cgroup instead. Java 25 ignores the limits in that case, because it checks the directory's file system type.
    """
    target = files["target"]
    with suppress(OSError), Held(ensure(root, target)) as point:  # the kernel may lack this file system
        mount(files["filesystem"], _fd_path(point), files["filesystem"], INERT | MS_RDONLY, files["options"])
    with Held(openat2(root, target, O_PATH)) as directory:
        existing = [name for name in files["names"] if os.access(name, os.F_OK, dir_fd=directory)]
        for name in existing if existing[:1] == files["names"][:1] else ["."]:
            with Held(open_tree(f"{files['source']}/{name}")) as tree, Held(openat2(directory, name, O_PATH)) as point:
                move_mount(tree, point)
                make_readonly(tree)


def _link_controllers(top: int, directory: str) -> None:
    """If several controllers share ``directory``, create a symbolic link to it for each controller.

    For example, programs look for the directory "cpu,cpuacct" under the name "cpu".
    """
    if "," in directory:
        for controller in directory.split(","):
            os.symlink(directory, controller, dir_fd=top)


def _make_devices(root: int, spec: Spec, taken: Callable[[str], bool], step: Steps) -> None:
    step("look at the image's /dev", "/dev")
    with _directory(root, "dev") as fd:
        step("mount tmpfs on /dev", "/dev")
        mount("tmpfs", _fd_path(fd), "tmpfs", MS_NOSUID | MS_STRICTATIME, "mode=755,size=65536k")
    with _directory(root, "dev") as dev:
        for node in (*((name, "c", major, minor, 0o666, 0, 0) for name, major, minor in NODES), *spec["devices"]):
            step("make a device", f"/dev/{node[0]}")
            _make_node(dev, node, spec)
        for name, target in LINKS:
            step("make a link", f"/dev/{name}")
            os.symlink(target, name, dir_fd=dev)
        for name in ("pts", "shm", "mqueue"):
            step("make a directory", f"/dev/{name}")
            with suppress(FileExistsError):  # for a device below it
                os.mkdir(name, 0o755, dir_fd=dev)
        if not spec["tty"] and not taken("/dev/pts"):  # with a terminal, /dev/pts comes as a volume
            step("mount devpts on /dev/pts", "/dev/pts")
            options = ",".join(f"{name}={value}" for name, value in devpts_options(spec).items())
            mount("devpts", f"{_fd_path(dev)}/pts", "devpts", MS_NOSUID | MS_NOEXEC, options)
        if not taken("/dev/mqueue"):
            with suppress(OSError):  # not all kernels have it
                mount("mqueue", f"{_fd_path(dev)}/mqueue", "mqueue", INERT)


def _make_node(dev: int, node: Device, spec: Spec) -> None:
    name, kind, major, minor, mode, uid, gid = node
    if "/" in name:
        os.close(ensure(dev, os.path.dirname(name)))
    if PRIVILEGES.is_confined:
        return _bind_node(dev, name, find_device(spec, name, kind, os.makedev(major, minor)))
    with suppress(FileExistsError):
        os.mknod(name, mode | (stat.S_IFBLK if kind == "b" else stat.S_IFCHR), os.makedev(major, minor), dir_fd=dev)
    if uid or gid:
        os.chown(name, uid, gid, dir_fd=dev, follow_symlinks=False)


def _bind_node(dev: int, name: str, source: str) -> None:
    """Bind-mount the node's own device file, with its owner and mode. In a user namespace mknod is not allowed."""
    with suppress(FileExistsError):
        os.mknod(name, stat.S_IFREG, dir_fd=dev)
        mount(source, f"{_fd_path(dev)}/{name}", "", MS_BIND)


def find_device(spec: Spec, name: str, kind: str, number: int) -> str:
    """Return the path on the node of the device that appears in a container as /dev/``name``. Raises OSError."""
    source = spec.get("device_paths", {}).get(name, f"/dev/{name}")
    if os.path.exists(source) and os.stat(source).st_rdev == number:
        return source
    uevent = f"/sys/dev/{'block' if kind == 'b' else 'char'}/{os.major(number)}:{os.minor(number)}/uevent"
    with open(uevent, "rb") as file:
        return "/dev/" + os.fsdecode(file.read().partition(b"DEVNAME=")[2].partition(b"\n")[0])


def seal(root: int, spec: Spec, step: Steps) -> None:
    """Apply the container's masked and read-only paths, skipping paths that do not exist. Raises OSError."""
    may_propagate = has_shared_mounts(spec)
    for name, paths, change in (
        ("mask paths", spec["masked"], _mask),
        ("make a path read-only", spec["readonly"], _protect),
    ):
        for path in paths:
            step(name, path)
            try:
                fd = openat2(root, path, O_PATH)
            except FileNotFoundError, NotADirectoryError:
                continue
            with Held(fd) as target, contained(target, may_propagate):
                change(target)
    if spec["readonly_rootfs"]:
        step(MAKE_CWD, spec["process"]["cwd"])
        os.close(ensure(root, spec["process"]["cwd"]))
        step("make the root file system read-only")
        mount("", _fd_path(root), "", MS_BIND | MS_REMOUNT | MS_RDONLY | MS_RELATIME)


def _mask(fd: int) -> None:
    if stat.S_ISDIR(os.stat(fd).st_mode):
        mount("tmpfs", _fd_path(fd), "tmpfs", MS_RDONLY | INERT, "size=0")
    else:  # the node's /dev/null: the container's may be in a volume, and be a link to anything
        mount("/dev/null", _fd_path(fd), "", MS_BIND)


def _protect(fd: int) -> None:
    with Held(open_tree(fd)) as tree:
        move_mount(tree, fd)
        make_readonly(tree)


def enter(root: int, step: Steps) -> None:
    """Make ``root`` the directory ``/`` of all processes in this mount namespace. Raises OSError."""
    step("enter the root file system")
    os.fchdir(root)
    # This stacks the old root on the new one, and umount2 removes it: see pivot_root(2).
    pivot_root(".", ".")
    umount2(".", MNT_DETACH)
    os.chdir("/")
